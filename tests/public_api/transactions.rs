//! `transaction`: its table, its settings, its errors and its log fields.

use std::io;

use lockwright::sql::FencedPool;
use sqlx::{Executor, PgPool, PgTransaction, query_as, query_scalar};
#[cfg(feature = "sqlx-postgres-0_8")]
use sqlx_0_8 as sqlx;
#[cfg(not(feature = "sqlx-postgres-0_8"))]
use sqlx_0_9 as sqlx;
use support::logs;
use support::service::Service;
use support::time::with_timeout;

use super::*;
use crate::telemetry::{TELEMETRY, warning_with};

/// Applications have copied the first statement into their migrations.
const SCHEMA: &str = "
    CREATE TABLE lockwright_fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL);
    CREATE TABLE entry (id INT UNIQUE DEFERRABLE INITIALLY DEFERRED)";
const INSERT: &str = "INSERT INTO entry VALUES (1)";

struct Database {
    pool: PgPool,
    /// With a time limit that a stalled machine does not reach.
    patient: FencedPool<PgPool>,
    _server: Service,
}

impl Database {
    async fn start() -> TestResult<Self> {
        let server = Service::postgres();
        let pool = PgPool::connect(&server.url()).await?;
        pool.execute(SCHEMA).await?;
        Ok(Self {
            patient: FencedPool::new(pool.clone()).time_limit(60 * LONG),
            pool,
            _server: server,
        })
    }

    async fn entries(&self) -> TestResult<i64> {
        Ok(query_scalar("SELECT count(*) FROM entry").fetch_one(&self.pool).await?)
    }
}

async fn execute(tx: &mut PgTransaction<'_>, sql: &'static str) -> TestResult {
    Ok(tx.execute(sql).await.map(drop)?)
}

#[track_caller]
fn lock_error(result: TestResult) -> LockError {
    *result.unwrap_err().downcast().expect("a LockError")
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn table_has_each_name_without_its_namespace_and_its_token() -> TestResult {
    let database = Database::start().await?;
    let client = Client::connect("memory://").namespace("shop").await?;
    let other = r#"CREATE SCHEMA "Billing"; CREATE TABLE "Billing".fence (LIKE lockwright_fence INCLUDING ALL)"#;
    database.pool.execute(other).await?;
    let billing = database.patient.clone().table(r#""Billing".fence"#);
    for (pool, select) in [
        (&database.patient, "TABLE lockwright_fence ORDER BY name"),
        (&billing, r#"TABLE "Billing".fence ORDER BY name"#),
    ] {
        let guard = client.lock_all(["a", "b"]).await?;
        let expected = ["a", "b"].map(|name| (name.to_owned(), guard.token_of(name)));
        guard.transaction(pool, async |_| TestResult::Ok(())).await?;
        let rows: Vec<(String, Option<i64>)> = query_as(select).fetch_all(&database.pool).await?;
        assert_eq!(rows, expected);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn only_work_that_returns_ok_is_committed() -> TestResult {
    let (database, lock) = (Database::start().await?, connect("commit").await?.lock("a"));
    let failed = lock.transaction(&database.patient, async |tx| {
        execute(tx, INSERT).await?;
        TestResult::<()>::Err("own error".into())
    });
    assert_eq!(failed.await.unwrap_err().to_string(), "own error");
    assert_eq!(database.entries().await?, 0);

    let insert = || lock.transaction(&database.patient, async |tx| execute(tx, INSERT).await);
    insert().await?;
    assert!(insert().await.unwrap_err().is::<sqlx::Error>());
    assert_eq!(database.entries().await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn timeouts_follow_the_time_limit() -> TestResult {
    let (database, lock) = (Database::start().await?, connect("limits").await?.lock("a"));
    let select = "SELECT concat_ws(' ', current_setting('statement_timeout'),
        current_setting('lock_timeout'), current_setting('idle_in_transaction_session_timeout'))";
    let show = async |tx: &mut PgTransaction<'_>| -> TestResult<String> {
        Ok(query_scalar(select).fetch_one(&mut **tx).await?)
    };
    assert_eq!(lock.transaction(&database.pool, show).await?, "5s 8s 10s");
    assert_eq!(
        lock.transaction(&database.patient, show).await?,
        "5min 8min 10min"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn errors_keep_their_variants_and_conversions() -> TestResult {
    let (database, lock) = (Database::start().await?, connect("errors").await?.lock("a"));
    let pool = &database.patient;
    // The only connection is taken, so none of PostgreSQL's own timeouts can come first.
    let options = sqlx::postgres::PgPoolOptions::new().max_connections(1);
    let busy = options.connect_with((*database.pool.connect_options()).clone()).await?;
    let _taken = busy.acquire().await?;
    let overdue = lock
        .transaction(&FencedPool::new(busy).time_limit(SHORT), async |_| {
            pending().await
        })
        .await;
    let ignored = lock
        .transaction(pool, async |tx| {
            execute(tx, "SELECT 1 / 0").await.or(Ok(()))
        })
        .await;
    let ended = lock.transaction(pool, async |tx| execute(tx, "COMMIT").await).await;
    database.pool.execute("UPDATE lockwright_fence SET token = 9e18").await?;
    let fenced = lock.transaction(pool, async |_| Ok(())).await;

    let [overdue, ignored, ended, fenced] = [overdue, ignored, ended, fenced].map(lock_error);
    for error in [&overdue, &ignored, &fenced] {
        assert!(
            matches!(error, LockError::RolledBack { lock, .. } if lock == "a"),
            "{error}"
        );
    }
    assert!(
        matches!(&ended, LockError::CommitUnknown { lock, .. } if lock == "a"),
        "{ended}"
    );
    for (error, is_retryable) in [
        (overdue, true),
        (ignored, false),
        (ended, false),
        (fenced, false),
    ] {
        assert_eq!(error.is_retryable(), is_retryable, "{error}");
        let converted = io::Error::from(error.clone());
        assert_eq!(converted.kind(), io::ErrorKind::Other);
        assert_eq!(converted.downcast::<LockError>()?, error);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn invalid_locks_and_settings_are_refused() -> TestResult {
    let (database, client) = (Database::start().await?, connect("refused").await?);
    let pool = || database.patient.clone();
    for (lock, pool) in [
        (client.semaphore("permits", 2), pool()),
        (client.lock("a"), pool().time_limit(Duration::ZERO)),
        (client.lock("a"), pool().table("two words")),
        (client.lock("a"), pool().table("missing")),
    ] {
        let error = lock_error(lock.transaction(&pool, async |_| Ok(())).await);
        assert!(matches!(error, LockError::Refused(_)), "{error}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn work_keeps_its_rules_for_locks_and_caches() -> TestResult {
    let (database, client) = (Database::start().await?, connect("rules").await?);
    let (lock, cache) = (client.lock("a"), client.cache::<u8>("prices", 8));
    cache.get("ink", load(1)).await?;
    let write = lock.transaction(&database.patient, async |_| {
        lock.call(|_| load(0)).await?;
        client.semaphore("permits", 2).call(|_| load(0)).await?;
        for error in [
            client.lock("b").call(|_| load(0)).await.unwrap_err(),
            cache.clear_everywhere().await.unwrap_err(),
            lock_error(lock.transaction(&database.patient, async |_| Ok(())).await),
        ] {
            assert!(matches!(error, LockError::Refused(_)), "{error}");
        }
        cache.invalidate_everywhere("ink").await?;
        assert_eq!(*cache.get("ink", load(2)).await?, 2);
        assert_eq!(*cache.get("pen", load(2)).await?, 2);
        TestResult::Ok(())
    });
    write.await?;
    assert_eq!(*cache.get("ink", load(3)).await?, 3);
    assert_eq!(*cache.get("pen", load(3)).await?, 3);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn late_and_abandoned_invalidations_keep_their_log_fields() -> TestResult {
    let (database, _collecting) = (Database::start().await?, logs::collect());
    let client = Client::connect("memory://?unavailable_after=1s").await?;
    let key = client.cache::<u8>("prices", 8).write("ink").lease(Duration::from_secs(5));
    let write = key.transaction(&database.pool, async |_| {
        client.faults()?.start_outage();
        TestResult::Ok(())
    });
    write.await?;
    warning_with(&[TELEMETRY, r#" lock="prices:ink""#, " count=1"]).await;
    client.close().await;
    warning_with(&[TELEMETRY, r#" lock="prices:ink""#, " count=1", " failure="]).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn unreported_commit_keeps_its_log_fields() -> TestResult {
    let (database, _collecting) = (Database::start().await?, logs::collect());
    let lock = connect("unreported").await?.lock("jobs");
    // The write's commit waits for this duplicate, and fails once that is committed.
    let mut duplicate = database.pool.begin().await?;
    execute(&mut duplicate, INSERT).await?;
    let is_blocked = async {
        while database
            .pool
            .fetch_optional("SELECT FROM pg_locks WHERE NOT granted")
            .await?
            .is_none()
        {
            sleep(SHORT).await;
        }
        TestResult::Ok(())
    };
    tokio::select! {
        result = lock.transaction(&database.patient, async |tx| execute(tx, INSERT).await) => {
            panic!("the commit was not blocked: {result:?}")
        }
        result = with_timeout("the commit", is_blocked) => result?,
    }
    duplicate.commit().await?;
    warning_with(&[TELEMETRY, r#" lock="jobs""#, " failure="]).await;
    Ok(())
}
