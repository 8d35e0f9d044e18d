//! Unresponsive waiters expire within a lease, and live ones keep their positions.
//!
//! To the server, a killed or paused client is one that queues and then sends nothing more.

use std::time::Duration;

use client_support::clients::wait_for_waiters;
use lockwright::Client;
use support::time::with_timeout;
use tokio::time::{Instant, sleep, sleep_until};

use super::database::{ALL_PERMITS, Database};
use crate::{MILLI, Result};

/// The documented timeout for the 8 s lease of [`Database::call_v1`].
const WAITER_TIMEOUT: Duration = Duration::from_secs(5);

/// Queues five writers for each of five clients, and returns when all of them will have expired.
async fn queue_dead_writers(database: &Database) -> Result<Instant> {
    for position in 0..25 {
        let ticket = format!("dead-{}:{position}", position % 5);
        assert_eq!(
            database.call_v1("acquire", &ticket).await?,
            format!("queued {position}")
        );
    }
    Ok(Instant::now() + WAITER_TIMEOUT + 500 * MILLI)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn dead_waiters_expire_together_even_after_a_handoff() -> Result {
    let database = Database::start().await?;
    let client = database.client().await?;
    let guard = client.lock("a").await?;
    let expiry = queue_dead_writers(&database).await?;
    sleep(WAITER_TIMEOUT / 2).await;
    guard.unlock().await?;
    sleep_until(expiry).await;
    assert!(client.lock("a").try_lock().await?.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn dead_writers_stop_blocking_readers() -> Result {
    let database = Database::start().await?;
    let (client, other) = (database.client().await?, database.client().await?);
    let _reader = client.rw_lock("a").read().await?;
    let expiry = queue_dead_writers(&database).await?;
    assert!(other.rw_lock("a").read().try_lock().await?.is_none());
    sleep_until(expiry).await;
    assert!(other.rw_lock("a").read().try_lock().await?.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn live_waiters_keep_their_positions() -> Result {
    let database = Database::start().await?;
    let client = Client::connect(database.server.url()).lease(9000 * MILLI).await?;
    let guard = client.fair_lock("a").await?;
    let mut waiters = Vec::new();
    for count in 1..=5 {
        waiters.push(tokio::spawn(client.fair_lock("a").lock()));
        wait_for_waiters(&client, "a", count).await;
    }
    let places = "SELECT array_agg(place ORDER BY place) FROM lockwright.ticket";
    let before: Vec<i64> = database.value(places).await?;
    sleep(4500 * MILLI).await;
    assert_eq!(database.value::<Vec<i64>>(places).await?, before);
    guard.unlock().await?;
    for waiter in waiters {
        with_timeout("the handoff", waiter).await??.unlock().await?;
    }
    Ok(())
}

/// Queues a writer with a 2 s lease through the entry point of one schema version.
async fn queue_with_short_lease(database: &Database, version: u32, name: &str) -> Result {
    let ticket = format!("dead-{}:1", fastrand::u64(..));
    let reply: String = database
        .value(&format!(
            "SELECT lockwright.lock_v{version}('acquire', 'lockwright/{name}', '{ticket}',
            {ALL_PERMITS}, {ALL_PERMITS}, 2000, '{ticket}', 5000)"
        ))
        .await?;
    assert!(reply.starts_with("queued"), "{reply}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn dead_waiters_expire_within_a_short_lease() -> Result {
    let database = Database::start().await?;
    let (client, other) = (database.client().await?, database.client().await?);
    let guard = client.lock("handoff").await?;
    let _reader = client.rw_lock("read").read().await?;
    for name in ["handoff", "read"].repeat(3) {
        queue_with_short_lease(&database, 2, name).await?;
    }
    guard.unlock().await?;
    // Leaves time for two rechecks.
    sleep(1600 * MILLI).await;
    assert!(other.lock("handoff").try_lock().await?.is_some());
    assert!(other.rw_lock("read").read().try_lock().await?.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn v1_waiter_with_a_short_lease_has_time_for_two_rechecks() -> Result {
    let database = Database::start().await?;
    let _guard = database.client().await?.lock("a").await?;
    // `now()` is the start of the transaction.
    database.execute("BEGIN").await?;
    queue_with_short_lease(&database, 1, "a").await?;
    let sql = "SELECT lockwright.waiter_deadline_v2(since, lease, '5 s') >= now() + interval '3 s'
        FROM lockwright.ticket WHERE token IS NULL";
    assert!(database.value::<bool>(sql).await?);
    Ok(())
}
