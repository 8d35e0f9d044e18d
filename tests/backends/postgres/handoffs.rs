//! What handoffs and waits cost behind a transaction pooler, in statements.

use std::time::Duration;

use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::Client;
use support::proxy::{Fault, Proxy};
use support::service::Service;
use support::time::with_timeout;
use tokio::time::{Instant, sleep};

use crate::Result;

/// Behind a queue that stands still, a client has stopped polling after this time.
pub const POLLING_PERIOD: Duration = Duration::from_secs(8);

/// PgBouncer behind three proxies, which count the statements.
struct CountedPool {
    all: Proxy,
    lock_calls: Proxy,
    /// Unlike [`polls`](Self::polls), it counts no sweep.
    handoff_polls: Proxy,
    pool: Service,
    server: Service,
}

impl CountedPool {
    fn start() -> Self {
        let server = Service::postgres();
        let pool = Service::pgbouncer(&server);
        let handoff_polls = Proxy::to(pool.port());
        handoff_polls.inject("WITH own AS (", Fault::Duplicate, usize::MAX);
        let lock_calls = Proxy::to(handoff_polls.port());
        lock_calls.inject("lockwright.batch_v2(", Fault::Duplicate, usize::MAX);
        let all = Proxy::to(lock_calls.port());
        all.inject("/* lockwright", Fault::Duplicate, usize::MAX);
        Self {
            all,
            lock_calls,
            handoff_polls,
            pool,
            server,
        }
    }

    async fn client(&self) -> Result<Client> {
        Ok(Client::connect(self.pool.url_at(self.all.port())).await?)
    }

    fn polls(&self) -> usize {
        self.all.captured().saturating_sub(self.lock_calls.captured())
    }

    /// Connects past the pooler and the proxies.
    async fn direct_client(&self) -> Result<Client> {
        Ok(Client::connect(self.server.url()).await?)
    }
}

/// If each handoff waited for a recheck, the queue would take over a minute.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn handoff_takes_few_statements_and_no_recheck() -> Result {
    const HANDOFFS: usize = 60;
    let pool = CountedPool::start();
    let holder = pool.direct_client().await?;
    let clients = [pool.client().await?, pool.client().await?];
    let (guard, mut jobs) = (holder.fair_lock("a").await?, Vec::new());
    for n in 0..HANDOFFS {
        let lock = clients[n / 2 % 2].fair_lock("a");
        jobs.push(tokio::spawn(async move {
            anyhow::Ok(lock.await?.unlock().await?)
        }));
        wait_for_waiters(&holder, "a", n + 1).await;
    }

    let before = pool.all.captured();
    guard.unlock().await?;
    for result in with_timeout("the whole queue", try_join_all(jobs)).await? {
        result?;
    }
    // A confirmation, a release, and the polls of both clients.
    let statements = pool.all.captured() - before;
    println!("{statements} statements for {HANDOFFS} handoffs");
    assert!(statements <= 8 * HANDOFFS, "{statements} statements");
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn long_wait_costs_only_the_rechecks_of_one_waiter() -> Result {
    const WAITERS: usize = 200;
    let pool = CountedPool::start();
    let (holder, client) = (pool.direct_client().await?, pool.client().await?);
    let _guard = holder.fair_lock("a").await?;
    let at_start = pool.polls();
    for count in 1..=WAITERS {
        tokio::spawn(client.fair_lock("a").lock());
        if count % 50 == 0 {
            wait_for_waiters(&holder, "a", count).await;
        }
    }
    sleep(POLLING_PERIOD).await;
    let (early_polls, early_calls) = (pool.polls() - at_start, pool.lock_calls.captured());
    assert!(early_polls <= 40, "{early_polls} polls");

    let started = Instant::now();
    sleep(POLLING_PERIOD).await;
    // The counts can differ by a statement that is between the proxies, and by a sweep.
    let late_polls = pool.polls().saturating_sub(at_start + early_polls);
    assert!(late_polls <= 2, "{late_polls} polls");
    let rechecks = pool.lock_calls.captured() - early_calls;
    let limit = 2 * started.elapsed().as_secs() as usize;
    assert!((1..=limit).contains(&rechecks), "{rechecks} rechecks");
    Ok(())
}

/// Each of a standby's waits is short, but together they are a long one.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn short_waits_behind_an_old_hold_poll_once_each() -> Result {
    const WAITS: usize = 4;
    let pool = CountedPool::start();
    let (leader, standby) = (pool.direct_client().await?, pool.client().await?);
    let locks = |client: &Client| [client.lock("a"), client.semaphore("b", 1)];
    let _guards = try_join_all(locks(&leader).map(|lock| lock.lock())).await?;
    sleep(POLLING_PERIOD).await;

    for lock in locks(&standby) {
        let before = pool.handoff_polls.captured();
        for _ in 0..WAITS {
            assert!(lock.try_lock_for(Duration::from_secs(1)).await?.is_none());
        }
        // The count can include a late poll for the previous lock.
        let polls = pool.handoff_polls.captured() - before;
        assert!((1..=WAITS + 1).contains(&polls), "{polls} polls");
    }
    Ok(())
}
