//! A client's first waiter rechecks for the others, also while the queue moves.

use std::num::NonZeroU32;
use std::slice;

use futures_util::future::try_join_all;
use simulation::LOCK_SCRIPT;
use tokio::time::sleep;

use crate::error::LockError;
use crate::fleet::{FAR, Fleet, LEASE, NEAR, work};
use crate::history::connect;
use crate::locks::Lock;
use crate::node::{Node, SENTINEL};
use crate::protocol::{Capabilities, Kind};
use crate::{MILLI, SECOND};

/// Nearly every recheck of the first waiter races with its handoff, although no message is lost.
#[tokio::test(start_paused = true)]
async fn busy_pool_drains_without_rechecks_from_every_waiter() {
    const JOBS: usize = 600;
    let fleet = Fleet::new(FAR);
    let pool = fleet.client().lock(Kind::Semaphore { limit: 4 }, "a").fair();
    let job = |number: usize| tokio::spawn(pool.call(move |_| work(number as u32 % 7 * MILLI)));
    for outcome in try_join_all((0..JOBS).map(job)).await.unwrap() {
        assert_eq!(outcome, Ok(()));
    }
    // Each sends an acquire and a release. After a long wait, it also confirms its handoff.
    let requests = fleet.server.take_usage().requests;
    assert!(requests <= 3 * JOBS, "{requests} requests");
}

/// A rate limiter's permits expire, so a recheck finds each grant. PostgreSQL sends no message then.
#[tokio::test(start_paused = true)]
async fn backlog_of_a_rate_limiter_leaves_the_rechecks_to_its_first_waiter() {
    const WAITERS: usize = 200;
    let fleet = Fleet::new(NEAR);
    let client = fleet.client();
    client.lose_messages();
    let limiter = client.lock(Kind::Semaphore { limit: 2 }, "a").fair();
    for _ in 0..WAITERS {
        tokio::spawn(limiter.call_to_completion(async |held| {
            held.keep_for(2 * SECOND)?;
            Ok::<_, LockError>(())
        }));
    }
    sleep(SECOND).await;
    fleet.server.take_usage();
    sleep(20 * SECOND).await;
    let requests = fleet.server.take_usage().requests;
    assert!(requests < WAITERS, "{requests} requests");
}

/// On PostgreSQL, a thousand requests at once would delay the client's other locks by seconds.
#[tokio::test(start_paused = true)]
async fn large_backlog_does_not_recheck_all_at_once() {
    const WAITERS: usize = 640;
    let fleet = Fleet::new(NEAR);
    let lock = fleet.client().lock(Kind::Fair, "a");
    let _gate = lock.lock().await.unwrap();
    for _ in 0..WAITERS {
        tokio::spawn(lock.lock());
    }
    sleep(5 * SECOND).await;
    fleet.server.take_usage();
    let mut per_second = Vec::new();
    for _ in 0..50 {
        sleep(SECOND).await;
        per_second.push(fleet.server.take_usage().requests);
    }
    assert!(
        per_second.iter().sum::<usize>() >= WAITERS,
        "{per_second:?}"
    );
    assert!(
        per_second.iter().all(|it| *it < WAITERS / 4),
        "{per_second:?}"
    );
}

/// The waiters that are last in a large backlog.
const LAST: usize = 128;

/// Returns how many of them send a request of their own in their first minute.
async fn last_waiters_that_recheck_within_a_minute(backend: Capabilities) -> usize {
    const AHEAD: usize = 1280;
    fastrand::seed(0);
    let capabilities = Capabilities {
        restores_positions: false,
        ..backend
    };
    let node = Node::with_capabilities(LOCK_SCRIPT, capabilities);
    node.heal();
    *node.backoff_threshold.lock().unwrap() = NonZeroU32::MAX;
    let client = connect(slice::from_ref(&node), 0, LEASE);
    let lock = Lock::new(Kind::Fair, [client.entry("a".to_owned())]);
    let _gate = lock.lock().await.unwrap();
    let enqueue = async |count| {
        let waiters = Vec::from_iter((0..count).map(|_| tokio::spawn(lock.lock())));
        sleep(SECOND / 4).await;
        waiters
    };
    // Tasks that are spawned together get their replies, and so their groups, in any order.
    let ahead = enqueue(AHEAD).await;
    enqueue(LAST).await;
    ahead[1..].iter().for_each(|waiter| waiter.abort());
    sleep(SECOND / 2).await;

    // Only a waiter's own request brings its entry back.
    node.server().db.keys.retain(|key, _| !key.ends_with(":queue"));
    let queued = || node.inspect("a").unwrap().waiters.len();
    assert_eq!(queued(), 0);
    sleep(58 * SECOND).await;
    // The first waiter rechecks in any case.
    queued() - 1
}

/// PostgreSQL would drop their rows, and later waiters would pass them.
#[tokio::test(start_paused = true)]
async fn last_waiters_of_a_large_backlog_recheck_before_their_rows_expire() {
    let backend = Capabilities {
        expires_each_waiter: true,
        ..SENTINEL.capabilities()
    };
    assert_eq!(
        last_waiters_that_recheck_within_a_minute(backend).await,
        LAST
    );
}

/// On Redis, any waiter's recheck keeps the whole queue, so they need not all send one.
#[tokio::test(start_paused = true)]
async fn last_waiters_of_a_large_backlog_recheck_later_on_redis() {
    let backend = SENTINEL.capabilities();
    assert!(last_waiters_that_recheck_within_a_minute(backend).await < LAST);
}
