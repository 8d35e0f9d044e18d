//! Transfers between cached accounts on three processes, under seeded faults.
//!
//! Processes are killed and paused, both servers crash, commits are broken, and callers hang up. Each
//! process reports its results and lookups, which are then compared with the database.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, anyhow, bail};
use fastrand::Rng;
use futures_util::FutureExt;
use futures_util::future::{join_all, select_all};
use sqlx::query_scalar;
use support::progress::Progress;
use support::service::Service;
use support::worker::{self, Worker};
use tokio::time::{sleep, timeout};

use crate::fixture::{Claim, Host, SECOND, VERSION, World};
use crate::library::{COMMITS_OF_LONG_SOAK, Tx, execute, query};

const BALANCE: &str = "SELECT balance AS value FROM account WHERE id = $1";
const UPDATE: &str = "UPDATE account SET version = $2, balance = $3 WHERE id = $1";

const ACCOUNTS: i64 = 16;
/// That of `Host::with_short_lease`.
const LEASE: Duration = Duration::from_secs(2);

/// In microseconds, by a clock that the processes share.
fn now() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_micros() as i64
}

async fn run_worker(config: &str) -> Result<()> {
    let [locks, database, seed] = Vec::from_iter(config.split(' '))[..] else {
        panic!("invalid configuration");
    };
    let host = Host::connect(locks, database, 6).await?.with_short_lease();
    let mut rng = Rng::with_seed(seed.parse()?);
    let writers = join_all([rng.fork(), rng.fork()].map(|rng| keep_writing(&host, rng)));
    let readers = join_all([rng.fork(), rng.fork()].map(|rng| keep_reading(&host, rng)));
    tokio::join!(writers, readers);
    Ok(())
}

async fn keep_writing(host: &Host, mut rng: Rng) {
    loop {
        let (id, from, fate) = (rng.i64(0..), rng.i64(0..ACCOUNTS), rng.u8(..100));
        let to = (from + rng.i64(1..ACCOUNTS)) % ACCOUNTS;
        let work = async move |tx: &mut Tx<'_>| {
            let mut versions = String::new();
            for account in [from.min(to), from.max(to)] {
                let version = query(tx, VERSION, &[account]).await?;
                let balance = query(tx, BALANCE, &[account]).await?;
                let change = if account == from { -5 } else { 5 };
                query(tx, UPDATE, &[account, version + 1, balance + change]).await?;
                versions += &format!(" {account} {}", version + 1);
            }
            query(tx, "INSERT INTO ledger VALUES ($1)", &[id]).await?;
            match fate {
                0 | 1 => bail!("declined"),
                2 => std::panic::resume_unwind(Box::new("planned")),
                3 => drop(execute(tx, "SELECT 1 / 0").await),
                4 => sleep(Duration::from_millis(100)).await,
                _ => {}
            }
            Ok(versions)
        };
        let mut write =
            tokio::spawn(host.cache.write_all([from, to]).transaction(&host.fenced(), work));
        let patience = match fate {
            85.. => Duration::from_millis(rng.u64(..30)),
            _ => Duration::MAX,
        };
        match timeout(patience, &mut write).await {
            Ok(joined) => {
                let result = joined.unwrap_or_else(|_| Err(anyhow!("panicked")));
                let (claim, versions) = (Claim::of(&result), result.unwrap_or_default());
                worker::report(&format!("{claim:?} {id} {}{versions}", now()));
            }
            Err(_) => write.abort(),
        }
    }
}

async fn keep_reading(host: &Host, mut rng: Rng) {
    loop {
        let (account, started_at) = (rng.i64(0..ACCOUNTS), now());
        if let Ok(version) = host.cached(account).await {
            worker::report(&format!("Read {account} {started_at} {version}"));
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// A version of an account, and when a write of it returned or a lookup of it began.
struct Seen {
    at: i64,
    version: i64,
}

#[derive(Default)]
struct History {
    claims: HashMap<i64, Claim>,
    commits: usize,
    writes: HashMap<i64, Vec<Seen>>,
    reads: HashMap<i64, Vec<Seen>>,
    /// A cache that has not noticed a loss of Redis's data yet can serve an old value.
    losses_of_data: Vec<Range<i64>>,
}

impl History {
    fn record(&mut self, line: &str) {
        // The other lines are those of the test harness.
        let Some((_, report)) = line.split_once('@') else {
            return;
        };
        let (kind, numbers) = report.split_once(' ').unwrap();
        let numbers = Vec::from_iter(numbers.split(' ').map(|it| it.parse::<i64>().unwrap()));
        let (id, at) = (numbers[0], numbers[1]);
        let Some(claim) = Claim::parse(kind) else {
            let version = numbers[2];
            return self.reads.entry(id).or_default().push(Seen { at, version });
        };
        self.claims.insert(id, claim);
        self.commits += usize::from(claim == Claim::Committed);
        for &[account, version] in numbers[2..].as_chunks().0 {
            self.writes.entry(account).or_default().push(Seen { at, version });
        }
    }

    async fn record_until_killed(&mut self, mut worker: Worker) {
        worker.kill();
        while let Some(line) = worker.next_line().await {
            self.record(&line);
        }
    }

    /// Returns the start of each lookup that has missed a write which had returned `Ok`.
    fn stale_reads(&mut self) -> Vec<i64> {
        let mut stale = Vec::new();
        for (account, reads) in &self.reads {
            let writes = self.writes.get_mut(account).expect("each account is written");
            writes.sort_by_key(|write| write.version);
            for read in reads {
                let later = &writes[writes.partition_point(|it| it.version <= read.version)..];
                stale.extend(later.iter().any(|write| write.at < read.at).then_some(read.at));
            }
        }
        stale
    }
}

async fn soak(test: &str, commits: usize, commits_per_fault: Range<usize>) -> Result<()> {
    if let Some(config) = worker::config() {
        return run_worker(&config).await;
    }
    let seed = std::env::var("LOCKWRIGHT_SEED").map_or(1, |it| it.parse().unwrap());
    println!("LOCKWRIGHT_SEED={seed}");
    let (mut rng, mut postgres) = (Rng::with_seed(seed), Service::postgres());
    let mut world = World::on(&postgres).await?;
    world.line.break_random_commits(rng.fork());
    let (urls, mut seeds) = (
        [world.redis.url(), world.url_at(world.line.port)].join(" "),
        rng.fork(),
    );
    let mut start = || Worker::start(test, &format!("{urls} {}", seeds.u64(..)));
    let (mut workers, mut history) = ([start(), start(), start()], History::default());

    let mut faults = 0;
    while history.commits < commits {
        // Paced by commits, so that a slow machine does not see only faults.
        let (due, progress) = (
            history.commits + rng.usize(commits_per_fault.clone()),
            Progress::default(),
        );
        let writing = async {
            while history.commits < due {
                let lines = workers.iter_mut().map(|worker| worker.next_line().boxed_local());
                let line = select_all(lines).await.0.expect("a worker has ended");
                if line.contains("@Committed") {
                    progress.advance();
                }
                history.record(&line);
            }
        };
        progress.watch(writing).await;
        let worker = &mut workers[rng.usize(..3)];
        match faults % 5 {
            0 => history.record_until_killed(std::mem::replace(worker, start())).await,
            1 => {
                worker.signal("STOP");
                sleep(LEASE + SECOND / 2).await;
                worker.signal("CONT");
            }
            2 => postgres.restart(),
            _ => {
                let began_at = now();
                world.redis.restart();
                history.losses_of_data.push(began_at..began_at + LEASE.as_micros() as i64);
            }
        }
        faults += 1;
    }
    for worker in workers {
        history.record_until_killed(worker).await;
    }
    world.until_idle().await;

    let ledger = query_scalar::<_, i64>("SELECT id FROM ledger").fetch_all(&world.admin).await?;
    let ledger = HashSet::<_>::from_iter(ledger);
    let versions = world.sql("SELECT sum(version)::bigint FROM account").await?;
    let count = |claim, is_committed| {
        let claims = history.claims.iter();
        claims
            .filter(|(id, it)| **it == claim && ledger.contains(id) == is_committed)
            .count()
    };
    let false_results = count(Claim::Committed, false) + count(Claim::NotCommitted, true);
    let unknown = count(Claim::Unknown, false) + count(Claim::Unknown, true);
    let stale = history.stale_reads();
    println!(
        "{} commits, {faults} faults, {} broken commits, {unknown} unknown outcomes, {} lookups, {} stale",
        ledger.len(),
        world.line.broken_commits(),
        history.reads.values().map(Vec::len).sum::<usize>(),
        stale.len(),
    );
    assert_eq!(versions, 2 * ledger.len() as i64, "an update was lost");
    assert_eq!(
        world.sql("SELECT sum(balance)::bigint FROM account").await?,
        0
    );
    assert_eq!(false_results, 0);
    for at in stale {
        assert!(
            history.losses_of_data.iter().any(|it| it.contains(&at)),
            "a lookup was stale"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and Redis"]
async fn results_agree_with_the_database() -> Result<()> {
    soak(
        "failures::soak::results_agree_with_the_database",
        400,
        50..70,
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: thousands of commits"]
async fn results_agree_with_the_database_nightly() -> Result<()> {
    soak(
        "failures::soak::results_agree_with_the_database_nightly",
        COMMITS_OF_LONG_SOAK,
        100..500,
    )
    .await
}
