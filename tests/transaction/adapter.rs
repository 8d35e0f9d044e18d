//! What lockwright promises to an `Adapter`, and the wrong adapters that it detects.
//!
//! `tests/adapters` has the failures, on real libraries.

use std::future::ready;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use anyhow::{Result, bail};
use lockwright::LockError;
use lockwright::sql::{Adapter, FencedPool};
use sqlx::pool::PoolConnection;
use sqlx::{PgPool, Postgres};
use support::time::eventually;

use crate::fixture::{
    Claim, SECOND, World, assert_refused, assert_rolled_back, connect, increment, lock_error, sql,
};

tokio::task_local!(static TENANT: i64);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Flaw {
    BeginsNothing,
    QueriesThePool,
    CommitsNothing,
    PanicsAfterItsCommit,
    RollsBackNothing,
    QuotesItsValues,
    ReturnsOneRow,
}

/// Nothing but lockwright ends its transactions, because its connections do not know of them.
#[derive(Clone)]
struct Db {
    pool: PgPool,
    flaw: Option<Flaw>,
    calls: Arc<Calls>,
}

/// A cancelled call is counted as started, but never as finished.
#[derive(Default)]
struct Calls {
    started_begins: AtomicUsize,
    finished_begins: AtomicUsize,
    finished_ends: AtomicUsize,
}

/// Names a lifetime, as the transactions of sqlx 0.7 and bb8 do.
struct Open<'a> {
    connection: PoolConnection<Postgres>,
    db: Db,
    lifetime: PhantomData<&'a ()>,
    tenant: Option<i64>,
}

impl Db {
    async fn connect(world: &World, flaw: Option<Flaw>, size: u32) -> Result<Self> {
        Ok(Self {
            pool: connect(&world.url_at(world.line.port), size).await?,
            calls: Arc::default(),
            flaw,
        })
    }

    async fn until_each_begin_has_ended_once(&self) {
        let calls = &self.calls;
        eventually("the end of each transaction", || {
            let counts = [&calls.finished_begins, &calls.finished_ends].map(|it| it.load(SeqCst));
            counts == [calls.started_begins.load(SeqCst); 2]
        })
        .await;
    }
}

impl Open<'_> {
    async fn send(&mut self, statement: &'static str, unless: Flaw) -> Result<()> {
        if self.db.flaw != Some(unless) {
            sql(&mut *self.connection, statement).await?;
        }
        Ok(())
    }

    async fn end(mut self, statement: &'static str, unless: Flaw) -> Result<()> {
        let result = self.send(statement, unless).await;
        self.db.calls.finished_ends.fetch_add(1, SeqCst);
        result
    }
}

impl Adapter for Db {
    type Transaction = Open<'static>;
    type Error = anyhow::Error;

    async fn begin(&self) -> Result<Open<'static>> {
        self.calls.started_begins.fetch_add(1, SeqCst);
        let mut tx = Open {
            connection: self.pool.acquire().await?,
            tenant: TENANT.try_get().ok(),
            db: self.clone(),
            lifetime: PhantomData,
        };
        tx.send("BEGIN", Flaw::BeginsNothing).await?;
        self.calls.finished_begins.fetch_add(1, SeqCst);
        Ok(tx)
    }

    async fn query(
        tx: &mut Open<'static>,
        sql: String,
        values: Vec<String>,
    ) -> Result<Vec<String>> {
        let query = sqlx::query_scalar::<_, String>(&*sql.leak());
        let query = values.into_iter().fold(query, |query, it| query.bind(it));
        let rows = match tx.db.flaw {
            Some(Flaw::QueriesThePool) => query.fetch_all(&tx.db.pool).await?,
            _ => query.fetch_all(&mut *tx.connection).await?,
        };
        Ok(match tx.db.flaw {
            Some(Flaw::QuotesItsValues) => rows.iter().map(|it| format!("{it:?}")).collect(),
            Some(Flaw::ReturnsOneRow) => rows.into_iter().take(1).collect(),
            _ => rows,
        })
    }

    async fn commit(tx: Open<'static>) -> Result<()> {
        let flaw = tx.db.flaw;
        tx.end("COMMIT", Flaw::CommitsNothing).await?;
        assert_ne!(flaw, Some(Flaw::PanicsAfterItsCommit));
        Ok(())
    }

    async fn rollback(tx: Open<'static>) -> Result<()> {
        tx.end("ROLLBACK", Flaw::RollsBackNothing).await
    }
}

fn fenced(db: &Db) -> FencedPool<Db> {
    FencedPool::new(db.clone()).time_limit(60 * SECOND)
}

async fn write(world: &World, db: &Db, id: i64) -> Result<()> {
    let write = world.a.cache.write(&0).transaction(&fenced(db), async |tx| {
        increment(&mut tx.connection, id, ready(Ok(()))).await
    });
    write.await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn begin_sees_the_task_local_values_of_a_spawned_caller() -> Result<()> {
    let world = World::new().await?;
    let (lock, db) = (
        world.a.client.lock("a"),
        Db::connect(&world, None, 1).await?,
    );
    let read = async move {
        let db = Arc::new(fenced(&db));
        lock.transaction(&db, async |tx| anyhow::Ok(tx.tenant)).await
    };
    assert_eq!(tokio::spawn(TENANT.scope(7, read)).await??, Some(7));
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn hang_up_cancels_no_begin_commit_or_rollback() -> Result<()> {
    let world = World::new().await?;
    for id in 1.. {
        let db = Db::connect(&world, None, 1).await?;
        world.line.freeze_at_request(id as usize);
        let result = tokio::select! {
            biased;
            result = write(&world, &db, id) => Some(result),
            () = world.line.until_frozen() => None,
        };
        world.line.thaw();
        db.until_each_begin_has_ended_once().await;
        world.audit(id, result.as_ref().map_or(Claim::Unknown, Claim::of)).await?;
        db.pool.close().await;
        if let Some(result) = result {
            assert!(id > 10, "the caller was dropped only {id} times");
            return result;
        }
    }
    unreachable!()
}

/// The lookups wait for the only connection, and run out of time too.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn commit_that_outlasts_its_limit_is_not_cancelled() -> Result<()> {
    let world = World::new().await?;
    let (db, blocker) = (
        Db::connect(&world, None, 1).await?,
        world.block_commit(1).await?,
    );
    let write = world.a.client.lock("a").transaction(&db, async |tx| {
        increment(&mut tx.connection, 1, ready(Ok(()))).await
    });
    assert_eq!(Claim::of(&write.await), Claim::Unknown);
    drop(blocker);
    db.until_each_begin_has_ended_once().await;
    assert!(db.calls.started_begins.load(SeqCst) > 1);
    world.audit(1, Claim::Committed).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn fence_outside_the_transaction_is_detected() -> Result<()> {
    let world = World::new().await?;
    for (id, flaw) in [(1, Flaw::BeginsNothing), (2, Flaw::QueriesThePool)] {
        let db = Db::connect(&world, Some(flaw), 2).await?;
        let result = write(&world, &db, id).await;
        let error = lock_error(&result);
        assert!(matches!(error, LockError::CommitUnknown { .. }), "{error}");
        assert!(
            error.to_string().contains("the Adapter's `begin`"),
            "{error}"
        );
        world.until_idle().await;
        assert_eq!(world.has_committed(id).await?, flaw == Flaw::BeginsNothing);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn empty_commit_is_detected_by_the_next_call() -> Result<()> {
    let world = World::new().await?;
    let db = Db::connect(&world, Some(Flaw::CommitsNothing), 1).await?;
    write(&world, &db, 1).await?;
    assert_refused(
        &write(&world, &db, 2).await,
        "still in an earlier transaction",
    );
    world.audit(1, Claim::NotCommitted).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn outcome_of_a_commit_that_panics_is_looked_up() -> Result<()> {
    let world = World::new().await?;
    let db = Db::connect(&world, Some(Flaw::PanicsAfterItsCommit), 1).await?;
    world.expect(Claim::Committed, &write(&world, &db, 1).await).await
}

/// Otherwise the next call would commit the declined write.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn empty_rollback_is_detected_by_the_next_call() -> Result<()> {
    let world = World::new().await?;
    let db = Db::connect(&world, Some(Flaw::RollsBackNothing), 1).await?;
    let declined = world.a.client.lock("a").transaction(&fenced(&db), async |tx| -> Result<()> {
        increment(&mut tx.connection, 1, ready(Ok(()))).await?;
        bail!("declined")
    });
    assert_eq!(declined.await.unwrap_err().to_string(), "declined");
    assert_refused(
        &write(&world, &db, 2).await,
        "still in an earlier transaction",
    );
    db.pool.acquire().await?.close().await?;
    world.audit(1, Claim::NotCommitted).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn wrong_rows_fail_before_the_work() -> Result<()> {
    let world = World::new().await?;
    let write = async |flaw| -> Result<()> {
        let db = fenced(&Db::connect(&world, Some(flaw), 1).await?);
        let lock = world.a.client.lock_all(["a", "b"]);
        lock.transaction(&db, async |_| panic!("the work has run")).await
    };
    assert_refused(
        &write(Flaw::QuotesItsValues).await,
        "not the statement's result",
    );
    assert_rolled_back(&write(Flaw::ReturnsOneRow).await, "a later token");
    Ok(())
}
