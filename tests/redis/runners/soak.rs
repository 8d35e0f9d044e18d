//! 10,000 slots on three processes, through kills, deployments and failovers.
//!
//! The slots belong to many jobs, so that the period can be longer than a takeover. No fault then
//! excuses a gap. Only a machine that stalls does.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use lockwright::Client;
use support::proxy::Proxy;
use support::sentinel::{start_primary, start_replica, wait_for_replicas};
use support::time::with_timeout;
use support::worker::{self, Worker, report};
use tokio::time::{sleep, timeout};

use crate::harness::command;
use crate::{MILLI, Result, SECOND};

const TEST: &str = "runners::soak::every_slot_succeeds_once_nightly";
const JOBS: u64 = 200;
const SLOTS_PER_JOB: u64 = 50;
const PERIOD_MS: u64 = 6000;
const LEASE: Duration = Duration::from_secs(2);
/// A pause of this length can cost a lease, or the margin of a takeover.
const STALL_MS: u64 = 600;

fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64
}

fn now() -> u64 {
    millis(SystemTime::now())
}

/// Spreads the jobs over the period, so that each fault meets some runs.
fn time_of(job: u64, slot: u64) -> u64 {
    slot * PERIOD_MS + job * PERIOD_MS / JOBS
}

async fn host(url: &str) -> Result {
    let client = Client::connect(url).lease(LEASE).lazy()?;
    let mut runners = Vec::new();
    for job in 0..JOBS {
        let slot_at = move |time| Some(millis(time).checked_sub(time_of(job, 0))? / PERIOD_MS);
        let next = move |after| {
            Some(UNIX_EPOCH + Duration::from_millis(time_of(job, slot_at(after)? + 1)))
        };
        let run = move |_, time| async move {
            sleep(100 * MILLI).await;
            report(&format!(
                "done {job} {} {}",
                slot_at(time).expect("a slot"),
                now()
            ));
            anyhow::Ok(())
        };
        runners.push(client.lock(format!("job-{job}")).spawn_at(next, run)?);
    }
    report("ready");
    let mut commands = worker::commands();
    loop {
        let before = now();
        if timeout(100 * MILLI, commands.recv()).await.is_ok() {
            break;
        }
        if now() > before + STALL_MS {
            report(&format!("stall {before} {}", now()));
        }
    }
    let _ = timeout(5 * SECOND, join_all(runners.iter().map(|it| it.stop()))).await;
    client.close().await;
    Ok(())
}

#[derive(Default)]
struct History {
    /// The successes of each job and slot.
    successes: BTreeMap<(u64, u64), Vec<Success>>,
    stalls: Vec<Range<u64>>,
    failovers: Vec<Range<u64>>,
    kills: usize,
    deployments: usize,
}

#[derive(Debug)]
struct Success {
    at: u64,
    /// Its process was killed before it had to have recorded this.
    is_before_kill: bool,
}

impl History {
    /// Reads the reports of a host until it has exited.
    async fn collect(&mut self, mut host: Worker, killed_at: Option<u64>) {
        while let Some(line) = with_timeout("the host's exit", host.next_line()).await {
            let Some((_, report)) = line.split_once('@') else {
                continue;
            };
            let numbers = Vec::from_iter(report.split(' ').filter_map(|it| it.parse::<u64>().ok()));
            match numbers[..] {
                [job, slot, at] => {
                    let is_before_kill = killed_at.is_some_and(|it| it < at + STALL_MS);
                    self.successes
                        .entry((job, slot))
                        .or_default()
                        .push(Success { at, is_before_kill });
                }
                [start, end] => self.stalls.push(start..end),
                _ => {}
            }
        }
    }

    fn check(mut self, slots: Range<u64>) {
        let overlaps = |faults: &[Range<u64>], start: u64, end: u64| {
            faults.iter().any(|it| it.start <= end && start <= it.end)
        };
        let (mut gaps, mut repeats, mut unexcused) = (0, 0, Vec::new());
        for (job, slot) in (0..JOBS).flat_map(|job| slots.clone().map(move |slot| (job, slot))) {
            let mut successes = self.successes.remove(&(job, slot)).unwrap_or_default();
            successes.sort_by_key(|it| it.at);
            let has_stalled = overlaps(&self.stalls, time_of(job, slot), time_of(job, slot + 1));
            // A failover can lose the record, even while another host has yet to read it.
            let is_excused = |pair: &[Success]| {
                pair[0].is_before_kill
                    || overlaps(&self.failovers, pair[0].at - STALL_MS, pair[1].at)
            };
            gaps += usize::from(successes.is_empty());
            repeats += successes.len().saturating_sub(1);
            if !has_stalled && (successes.is_empty() || !successes.windows(2).all(is_excused)) {
                unexcused.push(format!("job {job}, slot {slot}: {successes:?}"));
            }
        }
        let Self {
            kills,
            deployments,
            failovers,
            stalls,
            ..
        } = self;
        println!(
            "{} slots, {kills} kills, {deployments} deployments, {} failovers, {} stalls: \
             {gaps} gaps and {repeats} repeats",
            JOBS * SLOTS_PER_JOB,
            failovers.len(),
            stalls.len(),
        );
        assert_eq!(unexcused, [""; 0]);
        assert!(gaps + repeats < 1000, "stalls excuse too much");
    }
}

#[tokio::test]
#[ignore = "long: five minutes, and needs Redis"]
async fn every_slot_succeeds_once_nightly() -> Result {
    if let Some(url) = worker::config() {
        return host(&url).await;
    }
    let seed = std::env::var("LOCKWRIGHT_SEED").map_or(Ok(fastrand::u64(..)), |it| it.parse())?;
    println!("LOCKWRIGHT_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);

    let mut primary = start_primary();
    let mut replica = start_replica(&primary);
    let proxy = Proxy::to(primary.port());
    let start_host = async || {
        let mut host = Worker::start(TEST, &proxy.url());
        host.wait_for("ready").await;
        host
    };
    let mut hosts = vec![start_host().await, start_host().await, start_host().await];
    let first = now() / PERIOD_MS + 1;
    let slots = first..first + SLOTS_PER_JOB;

    let (mut history, mut faults) = (History::default(), Vec::new());
    while now() < time_of(JOBS, slots.end) {
        sleep(random.u32(1000..3000) * MILLI).await;
        if faults.is_empty() {
            faults = vec![Fault::Kill, Fault::Deploy, Fault::Deploy, Fault::FailOver];
            random.shuffle(&mut faults);
        }
        match faults.pop().expect("a fault") {
            Fault::Deploy => {
                let mut old = hosts.swap_remove(random.usize(..3));
                hosts.push(start_host().await);
                old.send("stop");
                history.collect(old, None).await;
                history.deployments += 1;
                continue;
            }
            Fault::Kill => {
                let (mut old, at) = (hosts.swap_remove(random.usize(..3)), now());
                old.kill();
                history.collect(old, Some(at)).await;
                history.kills += 1;
                hosts.push(start_host().await);
            }
            Fault::FailOver => {
                wait_for_replicas(&primary, 1).await;
                let start = now();
                primary.kill();
                command(&replica, "REPLICAOF NO ONE");
                proxy.redirect_after(0, replica.port());
                history.failovers.push(start..now());
                primary = replica;
                replica = start_replica(&primary);
            }
        }
        // Two takeovers in a row can outlast a period.
        sleep(2 * LEASE).await;
    }
    for mut host in hosts {
        host.send("stop");
        history.collect(host, None).await;
    }
    history.check(slots);
    Ok(())
}

enum Fault {
    Kill,
    Deploy,
    FailOver,
}
