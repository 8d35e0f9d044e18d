//! A fair pool under faults, in several processes.
//!
//! Holders of different permits start at the same time, so the order of the grants is known only to
//! the server. The test reads it from `MONITOR`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::thread;

use futures_util::future::join_all;
use lockwright::Client;
use support::progress::count_reaches;
use support::proxy::Proxy;
use support::server::Server;
use support::time::eventually;
use support::worker::{self, Worker};
use tokio::time::sleep;

use crate::harness::{command, connect};
use crate::{MILLI, Result};

const TEST: &str = "queue::fair_pool::jobs_are_granted_in_queue_order";
const PERMITS: u32 = 4;
const RUNNERS: usize = 8;
const JOBS_PER_RUNNER: usize = 250;
/// The jobs of each runner that are queued before the first one starts.
const BACKLOG: usize = 150;
const MAX_STALLS: usize = 10;
/// On a busy machine, one missed deadline can exempt about half of the jobs from the check of order.
const MIN_ORDERED_JOBS: usize = (RUNNERS - 1) * JOBS_PER_RUNNER / 4;
const KILLED: &str = "runner7";

/// Starts a job for each command.
async fn run_jobs(url: String) -> Result {
    let pool = Client::connect(url).await?.semaphore("pool", PERMITS).fair();
    let mut commands = worker::commands();
    worker::report("ready");
    while let Some(job) = commands.recv().await {
        let run = pool.clone().label(job).with(|_| sleep(2 * MILLI));
        tokio::spawn(async { worker::report(&format!("finished {:?}", run.await)) });
    }
    Ok(())
}

/// What the lock script has done.
#[derive(Default)]
struct Journal {
    queued: Vec<String>,
    granted: Vec<String>,
    ever_queued: BTreeSet<String>,
    ever_granted: BTreeSet<String>,
    holders: BTreeSet<String>,
    most_holders: usize,
    /// When each grace period, hold and liveness lease ends, in Unix milliseconds.
    deadlines: BTreeMap<String, f64>,
    /// The grace periods in which the client came back.
    timely_returns: usize,
    /// The waiters of clients that a busy machine made miss a deadline. They lose their positions.
    displaced: BTreeSet<String>,
    /// The current script call has ended a grace period, which can evict every disconnected waiter.
    is_grace_over: bool,
    is_complete: bool,
}

impl Journal {
    fn follow(server: &Server) -> Result<Arc<Mutex<Self>>> {
        let mut socket = TcpStream::connect(("127.0.0.1", server.port()))?;
        socket.write_all(b"MONITOR\r\n")?;
        let mut lines = BufReader::new(socket).lines();
        assert_eq!(lines.next().transpose()?.as_deref(), Some("+OK"));
        let journal = Arc::<Mutex<Self>>::default();
        let shared = journal.clone();
        thread::spawn(move || {
            for line in lines.map_while(std::result::Result::ok) {
                shared.lock().unwrap().record(&line);
            }
        });
        Ok(journal)
    }

    fn record(&mut self, line: &str) {
        // The arguments of a script call are many, and of no interest.
        let words = line.split('"').skip(1).step_by(2).take(20);
        let words: Vec<_> = words.collect();
        if let ["HSET", _, "token", _, field, value] = words[..] {
            self.deadlines.insert(field.into(), first_number(value));
        }
        match words[..] {
            ["RPUSH", _, entry] => {
                let ticket = entry.split(' ').next().unwrap_or_default();
                self.queued.push(ticket.into());
                self.ever_queued.insert(ticket.into());
            }

            ["HSET", _, "token", _, ticket, hold] if hold.contains(" 1/4 ") => {
                // A renewal writes the hold again.
                if self.ever_granted.insert(ticket.into()) {
                    self.granted.push(ticket.into());
                    if !self.ever_queued.contains(ticket) {
                        self.queued.push(ticket.into());
                    }
                }
                self.holders.insert(ticket.into());
                self.most_holders = self.most_holders.max(self.holders.len());
            }
            ["HDEL", _, ref fields @ ..] => {
                for field in fields {
                    self.holders.remove(*field);
                    self.check_deadline(field, first_number(line) * 1000.0);
                }
            }
            ["EVALSHA", ..] => self.is_grace_over = false,
            ["LREM", _, _, entry] if self.is_grace_over => {
                self.displaced.extend(entry.split(' ').next().map(String::from));
            }
            ["ECHO", "done"] => self.is_complete = true,
            _ => {}
        }
    }

    fn check_deadline(&mut self, field: &str, removed_at: f64) {
        match self.deadlines.remove(field) {
            Some(deadline) if removed_at < deadline => {
                self.timely_returns += usize::from(field.ends_with(".grace"))
            }
            Some(_) => {
                self.is_grace_over |= field.ends_with(".grace");
                let client = field.split(':').next().unwrap_or_default();
                let waiters = self.ever_queued.difference(&self.ever_granted);
                self.displaced.extend(waiters.filter(|it| it.starts_with(client)).cloned());
                self.displaced.insert(field.into());
            }
            None => {}
        }
    }
}

/// Waits until the journal has every command so far.
async fn catch_up(server: &Server, journal: &Mutex<Journal>) {
    journal.lock().unwrap().is_complete = false;
    command(server, "ECHO done");
    eventually("the journal", || journal.lock().unwrap().is_complete).await;
}

fn first_number(text: &str) -> f64 {
    let word = text.split(' ').next().unwrap_or_default();
    word.parse().expect("a number")
}

fn of_survivors(tickets: &[String]) -> Vec<&String> {
    tickets.iter().filter(|it| !it.starts_with(KILLED)).collect()
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn jobs_are_granted_in_queue_order() -> Result {
    if let Some(url) = worker::config() {
        return run_jobs(url).await;
    }
    let server = Server::start();
    let (admin, journal) = (connect(server.url()).await, Journal::follow(&server)?);
    let proxies = [(); RUNNERS].map(|()| Proxy::to(server.port()));
    let mut runners: Vec<_> = proxies
        .iter()
        .enumerate()
        .map(|(n, proxy)| {
            format!(
                "{}?name=runner{n}&lease=15s&unavailable_after=1m",
                proxy.url()
            )
        })
        .map(|url| Worker::start(TEST, &url))
        .collect();
    join_all(runners.iter_mut().map(|runner| runner.wait_for("ready"))).await;
    let submit = async |runners: &mut [Worker], jobs: std::ops::Range<usize>| {
        for job in jobs {
            runners.iter_mut().for_each(|it| it.send(&format!("job {job}")));
            sleep(MILLI).await;
        }
    };
    let grants_reach = async |count| {
        count_reaches("grants", count, async || {
            journal.lock().unwrap().granted.len()
        })
        .await;
    };
    let disconnect = |proxies: &[Proxy]| {
        for proxy in proxies {
            proxy.refuse(true);
            proxy.disconnect();
        }
    };
    let heal = |proxies: &[Proxy]| proxies.iter().for_each(Proxy::heal);
    let interrupt = async |proxies: &[Proxy]| {
        disconnect(proxies);
        sleep(300 * MILLI).await;
        heal(proxies);
    };

    let pool = admin.semaphore("pool", PERMITS);
    pool.resize(0).await?;
    submit(&mut runners, 0..BACKLOG).await;
    let queued = async || journal.lock().unwrap().queued.len();
    count_reaches("the backlog", RUNNERS * BACKLOG, queued).await;
    // The journal lags on a busy machine, and a runner can still miss its grace period there.
    let has_stalled = || {
        let fields = command(&server, "HKEYS lockwright:{pool}").strings();
        fields.iter().any(|field| field.ends_with(".grace"))
    };
    for _ in 0..MAX_STALLS {
        disconnect(&proxies[..4]);
        pool.resize(PERMITS).await?;
        eventually("the queue to stall", has_stalled).await;
        heal(&proxies[..4]);
        pool.resize(0).await?;
        eventually("the stall to end", || !has_stalled()).await;
        catch_up(&server, &journal).await;
        if journal.lock().unwrap().timely_returns > 0 {
            break;
        }
    }
    pool.resize(PERMITS).await?;
    grants_reach(200).await;
    let more = submit(&mut runners, BACKLOG..JOBS_PER_RUNNER);
    tokio::join!(interrupt(&proxies[3..6]), more);
    grants_reach(700).await;
    runners.pop().expect("a runner").kill();
    for (grants, affected) in [(1000, &proxies[..]), (1300, &proxies[6..7])] {
        grants_reach(grants).await;
        interrupt(affected).await;
    }
    for runner in &mut runners {
        for _ in 0..JOBS_PER_RUNNER {
            assert_eq!(runner.wait_for("finished").await, "Ok(())");
        }
    }

    catch_up(&server, &journal).await;
    let journal = journal.lock().unwrap();
    let (mut queued, mut granted) = (
        of_survivors(&journal.queued),
        of_survivors(&journal.granted),
    );
    assert_eq!(granted.len(), (RUNNERS - 1) * JOBS_PER_RUNNER);
    for tickets in [&mut queued, &mut granted] {
        tickets.retain(|ticket| !journal.displaced.contains(*ticket));
    }
    println!("{} jobs had to keep their positions", granted.len());
    assert!(granted.len() >= MIN_ORDERED_JOBS, "too many are exempt");
    assert_eq!(queued.len(), granted.len(), "a job queued twice");
    let first_difference = queued.iter().zip(&granted).find(|(due, got)| due != got);
    assert_eq!(first_difference, None);
    assert_eq!(journal.most_holders, PERMITS as usize);
    assert!(journal.timely_returns > 0, "no runner kept its position");
    Ok(())
}
