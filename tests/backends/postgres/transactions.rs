//! How requests map to transactions: isolation, batching and the number of commits.

use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, LockError};
use support::progress::count_reaches;
use support::service::Service;
use support::time::with_timeout;
use tokio::task::JoinSet;

use super::database::{Database, session};
use crate::mass_release::release_in_groups;
use crate::{MILLI, Result};

/// Records every write to a ticket. The trigger is deferred, so it sees the mode of the commit.
const RECORD_WRITES: &str = "
    CREATE TABLE writes (xid bigint, is_durable boolean, ticket text);
    CREATE FUNCTION record_write() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO writes
        VALUES (txid_current(), current_setting('synchronous_commit') <> 'off', NEW.ticket);
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER writes AFTER INSERT OR UPDATE OR DELETE ON lockwright.ticket
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION record_write()";

const DRAIN_DURABLE_COMMITS: &str = "WITH drained AS (DELETE FROM writes RETURNING *)
    SELECT count(DISTINCT xid) FROM drained WHERE is_durable";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn acquire_costs_at_most_one_durable_commit() -> Result {
    let database = Database::start().await?;
    let client = database.client().await?;
    database.execute(RECORD_WRITES).await?;
    let commits = async || database.value::<i64>(DRAIN_DURABLE_COMMITS).await;

    for _ in 0..10 {
        client.lock("a").await?.unlock().await?;
        client.fair_lock("a").await?.unlock().await?;
        client.rw_lock("a").read().await?.unlock().await?;
    }
    assert_eq!(commits().await?, 30, "uncontended");

    for operation in ["acquire", "release"] {
        for index in 0..10 {
            database.call_v1(operation, &format!("client{index}:1")).await?;
        }
    }
    assert_eq!(commits().await?, 10, "handoffs");

    let _guards =
        try_join_all((0..200).map(|index| client.lock(format!("{index}")).lock())).await?;
    let shared = commits().await?;
    assert!(
        (1..=20).contains(&shared),
        "200 concurrent acquires used {shared} commits"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn grant_is_durable_in_a_batch_with_releases() -> Result {
    let database = Database::start().await?;
    let client = database.client().await?;
    database.execute(RECORD_WRITES).await?;
    // The dispatcher has its own thread, so it can send the first request before the others exist.
    with_timeout("a batch of all three", async {
        loop {
            let (before, after) = (client.lock("a").await?, client.lock("c").await?);
            database.execute("DELETE FROM writes").await?;
            let (before, guard, after) =
                tokio::join!(before.unlock(), client.lock("b").lock(), after.unlock());
            let ((), guard, ()) = (before?, guard?, after?);
            if database.value("SELECT count(DISTINCT xid) = 1 FROM writes").await? {
                assert!(database.value::<bool>("SELECT bool_and(is_durable) FROM writes").await?);
                return Ok(());
            }
            guard.unlock().await?;
        }
    })
    .await
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rejected_request_does_not_fail_its_batch() -> Result {
    let database = Database::start().await?;
    database
        .execute("CREATE DATABASE postgres_latin ENCODING LATIN1 TEMPLATE template0")
        .await?;
    let client = Client::connect(database.server.url() + "_latin").await?;
    let outcomes = join_all(["a", "🔒", "b"].map(|name| client.lock(name).lock())).await;
    assert!(
        matches!(outcomes[..], [Ok(_), Err(LockError::Refused(_)), Ok(_)]),
        "{outcomes:?}"
    );
    Ok(())
}

/// Half of the clients send their batches in reverse order, which must not deadlock either.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn locks_exclude_under_any_default_isolation_level() -> Result {
    let database = Database::start().await?;
    for level in ["repeatable read", "serializable"] {
        database
            .execute(&format!(
                "ALTER ROLE postgres SET default_transaction_isolation = '{level}'"
            ))
            .await?;
        let pool = Service::pgbouncer(&database.server);
        let holders = [const { AtomicI64::new(0) }; 4];
        let work = async |url: String, order: [usize; 4]| {
            let client = Client::connect(url).await?;
            try_join_all(order.map(async |index| {
                let name = index.to_string();
                for _ in 0..20 {
                    if let Some(guard) = client.fair_lock(&name).try_lock().await? {
                        assert_eq!(holders[index].fetch_add(1, SeqCst), 0, "two holders");
                        client.fenced(&name).set(guard.token(), level).await?;
                        holders[index].fetch_sub(1, SeqCst);
                        guard.unlock().await?;
                    }
                }
                anyhow::Ok(())
            }))
            .await
        };
        let urls = [database.server.url(), pool.url()];
        try_join_all(
            urls.into_iter()
                .flat_map(|url| [work(url.clone(), [0, 1, 2, 3]), work(url, [3, 2, 1, 0])]),
        )
        .await?;

        let client = database.client().await?;
        assert_eq!(client.fenced("0").peek().await?.as_deref(), Some(level));
        assert_eq!(client.inspect("*").await?, []);
        // The application shares the pooler's sessions, so their default must be unchanged.
        let rows = session(&pool).await?.query_typed("SHOW transaction_isolation", &[]).await?;
        assert_eq!(rows[0].get::<_, &str>(0), level);
    }
    assert_eq!(
        database.value::<i64>("SELECT max(deadlocks) FROM pg_stat_database").await?,
        0
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn rechecks_are_batched() -> Result {
    assert_rechecks_are_batched(500).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: run by scripts/nightly services"]
async fn rechecks_of_5000_waiters_are_batched_nightly() -> Result {
    assert_rechecks_are_batched(5000).await
}

/// Rechecks are 1.5 s apart, so ten per statement keep 5,000 waiters under 500 statements a second.
async fn assert_rechecks_are_batched(waiters: i64) -> Result {
    let database = Database::start().await?;
    let holder = Client::connect(database.server.url()).lease(600_000 * MILLI).await?;
    let client = database.client().await?;
    let names = || (0..waiters).map(|index| index.to_string());
    let guards = try_join_all(names().map(|name| holder.lock(name).lock())).await?;
    let mut tasks: JoinSet<_> = names().map(|name| client.lock(name).lock()).collect();
    let wait_for = async |sql, count| {
        let rows = async || database.value::<i64>(sql).await.expect(sql);
        count_reaches(sql, count, rows).await;
    };
    wait_for(
        "SELECT count(*) FROM lockwright.ticket WHERE token IS NULL",
        waiters,
    )
    .await;

    database.execute(RECORD_WRITES).await?;
    wait_for(
        "SELECT count(DISTINCT (xid, ticket)) FROM writes",
        2 * waiters,
    )
    .await;
    let per_statement: i64 = database
        .value("SELECT count(DISTINCT (xid, ticket)) / count(DISTINCT xid) FROM writes")
        .await?;
    println!("{per_statement} rechecks per statement for {waiters} waiters");
    assert!(per_statement >= 10);

    let handoff = async || {
        drop(with_timeout("a handoff", tasks.join_next()).await.expect("a waiter")??);
        Ok(())
    };
    release_in_groups(guards, handoff).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn requests_use_indexes_after_a_small_table_was_analyzed() -> Result {
    let database = Database::start().await?;
    database.client().await?;
    database.call_v1("acquire", "holder:1").await?;
    database.execute("ANALYZE lockwright.ticket; BEGIN").await?;
    let scans = "SELECT pg_stat_get_xact_numscans('lockwright.ticket'::regclass)";
    let before: i64 = database.value(scans).await?;
    for operation in ["acquire", "acquire", "renew", "release"] {
        for ticket in ["holder:1", "waiter:1"] {
            database.call_v1(operation, ticket).await?;
        }
    }
    assert_eq!(database.value::<i64>(scans).await?, before);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn reentry_past_its_deadline_cannot_fence() -> Result {
    let database = Database::start().await?;
    let lock = database.client().await?.lock("a");
    let work = async |held: lockwright::Held| {
        let overdue = lock.clone().max_hold(MILLI).await?;
        overdue.lost().await;
        let rejected = database.execute(&overdue.fence()?).await.unwrap_err();
        assert!(
            format!("{rejected:?}").contains("the lock was lost"),
            "{rejected:?}"
        );
        database.execute(&held.fence()?).await?;
        anyhow::Ok(())
    };
    lock.call(work).await
}
