//! Fencing tokens follow the clock and never fall.

use std::cell::RefCell;
use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use support::time::with_timeout;

use super::database::{Database, session};
use crate::{MILLI, Result};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn tokens_rise_after_a_restore() -> Result {
    let database = Database::start().await?;
    let client = database.client().await?;
    let before = client.lock("a").await?.token();
    // The statement with which a minute-old dump restores the sequence.
    let restore = format!("SELECT setval('lockwright.token', {})", before - 60_000_000);
    database.execute(&restore).await?;
    assert!(database.client().await?.lock("a").await?.token() > before);
    Ok(())
}

/// Shadows `setval` with a slow version, so that unserialized jumps would overtake each other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn concurrent_clock_jumps_never_lower_tokens() -> Result {
    let database = Database::start().await?;
    let slow_setval = "ALTER ROLE postgres SET search_path = public, pg_catalog;
        CREATE FUNCTION public.setval(regclass, bigint) RETURNS bigint LANGUAGE sql
        AS 'SELECT pg_sleep(random() / 20); SELECT pg_catalog.setval($1, $2)'";
    database.execute(slow_setval).await?;
    let issued = RefCell::new(BTreeSet::new());
    try_join_all(["a", "b", "c", "d"].map(async |name| {
        let client = database.client().await?;
        for _ in 0..100 {
            let highest = issued.borrow().last().copied();
            let guard = client.fair_lock(name).await?;
            assert!(Some(guard.token()) > highest, "the token fell");
            assert!(issued.borrow_mut().insert(guard.token()), "duplicate token");
            guard.unlock().await?;
            tokio::time::sleep(5 * MILLI).await;
        }
        anyhow::Ok(())
    }))
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn uncommitted_grant_does_not_block_other_locks() -> Result {
    let database = Database::start().await?;
    let client = database.client().await?;
    let transaction = session(&database.server).await?;
    transaction.batch_execute("BEGIN; SELECT lockwright.next_token_v2()").await?;
    assert!(with_timeout("the lock", client.lock("a").try_lock()).await?.is_some());
    Ok(())
}
