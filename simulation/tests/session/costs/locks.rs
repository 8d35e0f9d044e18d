//! Workloads without a cache.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::FutureExt;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{Cost, Meter, POOL};
use crate::fleet::{Outcome, work};
use crate::jobs::Election;
use crate::locks::Lock;
use crate::owner::Owner;
use crate::protocol::Kind;
use crate::uneven::Delay;
use crate::{MILLI, SECOND};

const JOB: Duration = Duration::from_millis(50);
const MINUTE: Duration = Duration::from_secs(60);

/// Holds the lock, or waits for it, until the end. A loss counts as a failure.
fn hold(meter: &Meter, lock: Lock) {
    meter.spawn_background(lock.call(|_| pending::<Outcome>()));
}

/// A minute after each client has used a lock.
pub async fn idle_clients(meter: &Meter, clients: usize) -> Cost {
    for client in meter.fleet.clients(clients) {
        client.lock(Kind::Exclusive, "a").call(|_| work(JOB)).await.unwrap();
    }
    sleep(SECOND).await;
    meter.measure(work(MINUTE)).await
}

/// One client holds its locks for a minute.
pub async fn idle_holds(meter: &Meter, locks: usize) -> Cost {
    let client = meter.fleet.client();
    (0..locks).for_each(|name| hold(meter, client.lock(Kind::Exclusive, name)));
    meter.measure(work(MINUTE)).await
}

/// One client holds a lock for a minute, and the others wait.
pub async fn idle_waiters(meter: &Meter, clients: usize) -> Cost {
    for client in meter.fleet.clients(clients) {
        hold(meter, client.lock(Kind::Exclusive, "a"));
    }
    meter.measure(work(MINUTE)).await
}

pub async fn uncontended(meter: &Meter, calls: usize, kind: Kind) -> Cost {
    let lock = meter.fleet.client().lock(kind, "a");
    meter.spawn(async move {
        for _ in 0..calls {
            lock.call(|_| work(MILLI)).await?;
        }
        Ok(())
    });
    meter.measure_tasks().await
}

pub async fn lone_writes(meter: &Meter, writes: usize) -> Cost {
    meter
        .measure(write_in_turn(
            &meter.fleet.client().lock(Kind::Exclusive, "a"),
            writes,
        ))
        .await
}

/// One job re-enters its lock for each write.
pub async fn nested_writes(meter: &Meter, writes: usize) -> Cost {
    let lock = meter.fleet.client().lock(Kind::Exclusive, "a");
    meter.measure(lock.call(|_| write_in_turn(&lock, writes))).await
}

async fn write_in_turn(lock: &Lock, writes: usize) -> Outcome {
    for _ in 0..writes {
        lock.call_to_completion(|_| work(MILLI)).await?;
    }
    Ok(())
}

/// The clients queue all their writes at once.
pub async fn contended_writes(meter: &Meter, writes: usize, kind: Kind, clients: usize) -> Cost {
    for client in meter.fleet.clients(clients).iter().cycle().take(writes) {
        meter.spawn(client.lock(kind, "a").call_to_completion(|_| work(MILLI)));
    }
    meter.measure_tasks().await
}

/// Ten clients queue all their jobs at once.
pub async fn backlog(meter: &Meter, jobs: usize, kind: Kind) -> Cost {
    for client in meter.fleet.clients(10).iter().cycle().take(jobs) {
        meter.spawn(client.lock(kind, "a").call(|_| work(JOB)));
    }
    meter.measure_tasks().await
}

pub async fn uneven_backlog(meter: &Meter, jobs: usize, delay: Delay) -> Cost {
    meter.fleet.server.set_delay(delay);
    backlog(meter, jobs, Kind::Fair).await
}

/// For a minute, each client waits for a fair lock under an owner, as `lockwright run` does.
pub async fn owner_waiters(meter: &Meter, clients: usize) -> Cost {
    for client in meter.fleet.clients(clients) {
        let wait = client.lock(Kind::Fair, "a").call(|_| pending::<Outcome>());
        meter.spawn_background(async { Owner::new().scope(wait).await });
    }
    meter.measure(work(MINUTE)).await
}

/// 100 jobs from a fair queue of constant length, in which 40 clients have waited for over a lease.
pub async fn long_queue(meter: &Meter, waiters: usize) -> Cost {
    let gate = meter.fleet.client().lock(Kind::Fair, "a").lock().await.unwrap();
    let job_done = Arc::new(Notify::new());
    for client in meter.fleet.clients(40).iter().cycle().take(waiters) {
        let (lock, job_done) = (client.lock(Kind::Fair, "a"), job_done.clone());
        meter.spawn_background(async move {
            loop {
                lock.call(|_| work(JOB)).await?;
                job_done.notify_waiters();
            }
        });
        sleep(MILLI).await;
    }
    sleep(32 * SECOND).await;
    drop(gate);
    sleep(2 * SECOND).await;
    meter.spawn(async move {
        for _ in 0..100 {
            job_done.notified().await;
        }
        Ok(())
    });
    meter.measure_tasks().await
}

/// For three seconds, the tasks of ten clients wait for a fair lock, and each follows its position.
pub async fn far_waiters(meter: &Meter, waiters: usize) -> Cost {
    for client in meter.fleet.clients(10).iter().cycle().take(waiters) {
        hold(meter, client.lock(Kind::Fair, "a").on_wait(|_| ()));
        sleep(MILLI).await;
    }
    meter.measure(work(3 * SECOND)).await
}

/// Each call takes a second lock, and re-enters the first.
pub async fn nested_calls(meter: &Meter, calls: usize) -> Cost {
    let client = meter.fleet.client();
    let [outer, inner] = ["a", "b"].map(|name| client.lock(Kind::Exclusive, name));
    let run = async {
        for _ in 0..calls {
            outer.call(|_| inner.call(|_| outer.call(|_| work(MILLI)))).await?;
        }
        Ok(())
    };
    meter.measure(run).await
}

/// For ten seconds, tasks wait for a permit within a read lock that a writer waits for.
pub async fn nested_waits(meter: &Meter, waiters: usize) -> Cost {
    let (client, other) = (meter.fleet.client(), meter.fleet.client());
    let _permits = other.lock(POOL, "pool").weight(4).lock().await.unwrap();
    for _ in 0..waiters {
        let (gate, pool) = (client.lock(Kind::Read, "gate"), client.lock(POOL, "pool"));
        meter.spawn_background(gate.call(move |_| pool.call(|_| work(MILLI))));
    }
    sleep(SECOND).await;
    hold(meter, other.lock(Kind::Write, "gate"));
    sleep(2 * SECOND).await;
    meter.measure(work(10 * SECOND)).await
}

/// For a minute, the chains wait behind a batch.
pub async fn nested_chains(meter: &Meter, chains: usize) -> Cost {
    start_chains(meter, chains, MINUTE).await;
    meter.measure_tasks().await
}

/// The batch is short, but an outage makes all nested calls look for a cycle at once.
pub async fn nested_chains_in_an_outage(meter: &Meter, chains: usize) -> Cost {
    start_chains(meter, chains, SECOND).await;
    meter.measure(meter.fleet.reconnect(7 * SECOND).map(Ok)).await
}

/// On three clients, each chain has two calls that wait within a lock for which another call waits.
async fn start_chains(meter: &Meter, chains: usize, batch: Duration) {
    let clients = meter.fleet.clients(3);
    meter.spawn(clients[0].lock(Kind::Exclusive, "ledger").call(move |_| work(batch)));
    for step in 0..3 {
        sleep(100 * MILLI).await;
        for (chain, client) in (0..chains).zip(clients.iter().cycle()) {
            let lock = |step| match step {
                0 => client.lock(Kind::Exclusive, "ledger"),
                _ => client.lock(Kind::Exclusive, format!("{step}:{chain}")),
            };
            let inner = lock(step).call(|_| work(MILLI));
            meter.spawn(lock(step + 1).call(|_| inner));
        }
    }
}

/// Concurrent calls on four clients each lock 5 of 50 names.
pub async fn lock_all(meter: &Meter, calls: usize) -> Cost {
    let mut random = fastrand::Rng::with_seed(0);
    for client in meter.fleet.clients(4).iter().cycle().take(calls) {
        let names = random.choose_multiple(0..50, 5).into_iter().map(|it| it.to_string());
        meter.spawn(Lock::on_all(&client.table, Kind::Exclusive, names).call(|_| work(JOB)));
    }
    meter.measure_tasks().await
}

/// Every client tries to run the same slot.
pub async fn call_once(meter: &Meter, clients: usize) -> Cost {
    for client in meter.fleet.clients(clients) {
        let job = client.lock(Kind::Exclusive, "a").call_once(UNIX_EPOCH + MINUTE, |_| work(JOB));
        meter.spawn(async { job.await.map(drop) });
    }
    meter.measure_tasks().await
}

/// Every client campaigns, and leads for a second.
pub async fn election(meter: &Meter, clients: usize) -> Cost {
    for client in meter.fleet.clients(clients) {
        let election = Election::new(client.table.entry("a".to_owned()));
        meter.spawn(async move {
            let term = election.campaign("address").await?;
            sleep(SECOND).await;
            term.unlock().await
        });
    }
    meter.measure_tasks().await
}

/// Each waiter is a client with one job.
pub async fn dead_holder(meter: &Meter, waiters: usize) -> Cost {
    let holder = meter.fleet.client();
    let _guard = holder.lock(Kind::Fair, "a").lock().await.unwrap();
    holder.kill();
    for client in meter.fleet.clients(waiters) {
        meter.spawn(client.lock(Kind::Fair, "a").call(|_| work(JOB)));
    }
    meter.measure_tasks().await
}

/// The second after a reconnect. Each lock has a holder and a waiter.
pub async fn reconnect(meter: &Meter, locks: usize) -> Cost {
    for client in meter.fleet.clients(2) {
        (0..locks).for_each(|name| hold(meter, client.lock(Kind::Exclusive, name)));
        sleep(SECOND).await;
    }
    meter.fleet.reconnect(10 * MILLI).await;
    meter.measure(work(SECOND)).await
}
