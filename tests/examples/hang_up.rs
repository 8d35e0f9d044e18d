//! A caller hangs up during the `COMMIT` of a booking, and repeats its request on another host.
//!
//! The first `COMMIT` waits until the test lets it finish, so each case has one possible order.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use client_support::clients::wait_for_waiters;
use lockwright::{Client, Held, LockError};
use support::database::{Servers, connect};
use support::time::with_timeout;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio_postgres::Client as Connection;

const SEAT: &str = "seat:1";

/// The first host's `COMMIT` waits for the advisory lock that this session takes.
const SCHEMA: &str = "
    CREATE TABLE seat AS SELECT 0::BIGINT AS token;
    CREATE TABLE booking (host TEXT);
    CREATE FUNCTION wait_for_test() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER slow_commit AFTER INSERT ON booking INITIALLY DEFERRED
        FOR EACH ROW WHEN (NEW.host = 'first') EXECUTE FUNCTION wait_for_test();
    SELECT pg_advisory_lock(1)";

#[derive(Clone, Copy)]
enum Method {
    Call,
    CallToCompletion,
}

#[derive(Clone, Copy, PartialEq)]
enum Fence {
    None,
    BeforeRead,
    AfterRead,
    /// `Held::fence`, which needs the locks in the same database.
    Statement,
}

#[derive(Clone)]
struct Host {
    name: &'static str,
    client: Client,
    connection: Arc<Mutex<Connection>>,
    method: Method,
    fence: Fence,
}

impl Host {
    fn request(&self) -> JoinHandle<Result<()>> {
        self.request_within(Duration::MAX)
    }

    fn request_within(&self, timeout: Duration) -> JoinHandle<Result<()>> {
        let (host, lock) = (self.clone(), self.client.lock(SEAT).timeout(timeout));
        match self.method {
            Method::Call => tokio::spawn(lock.call(|held| host.book(held))),
            Method::CallToCompletion => {
                tokio::spawn(lock.call_to_completion(|held| host.book(held)))
            }
        }
    }

    /// Books the seat unless it is taken.
    async fn book(self, held: Held) -> Result<()> {
        let mut connection = self.connection.lock().await;
        let transaction = connection.transaction().await?;
        let (raise_token, token) = ("UPDATE seat SET token = $1 WHERE token <= $1", held.token());
        if self.fence == Fence::Statement {
            transaction.batch_execute(&held.fence()?).await?;
        }
        if self.fence == Fence::BeforeRead {
            ensure!(transaction.execute(raise_token, &[&token]).await? == 1);
        }
        if transaction.query("SELECT FROM booking", &[]).await?.is_empty() {
            if self.fence == Fence::AfterRead {
                ensure!(transaction.execute(raise_token, &[&token]).await? == 1);
            }
            transaction.execute("INSERT INTO booking VALUES ($1)", &[&self.name]).await?;
        }
        Ok(transaction.commit().await?)
    }
}

struct Fleet {
    first: Host,
    second: Host,
    servers: Servers,
}

impl Fleet {
    /// Returns once the first host's caller has hung up. Its `COMMIT` is still waiting.
    async fn after_hang_up(method: Method, fence: Fence) -> Result<Self> {
        let servers = Servers::start().await?;
        let lock_url = match fence {
            Fence::Statement => servers.database_url.clone(),
            _ => servers.redis.url(),
        };
        let host = async |name| {
            anyhow::Ok(Host {
                name,
                client: Client::connect(&lock_url).await?,
                connection: Arc::new(Mutex::new(connect(&servers.database_url).await?)),
                method,
                fence,
            })
        };
        let fleet = Self {
            first: host("first").await?,
            second: host("second").await?,
            servers,
        };
        fleet.servers.database.batch_execute(SCHEMA).await?;
        let handler = fleet.first.request();
        fleet.wait_for_blocked("advisory").await?;
        handler.abort();
        assert!(handler.await.is_err_and(|error| error.is_cancelled()));
        Ok(fleet)
    }

    async fn wait_for_blocked(&self, lock_type: &str) -> Result<()> {
        let query = "SELECT FROM pg_locks WHERE locktype = $1 AND NOT granted";
        with_timeout("a blocked statement", async {
            while self.servers.database.query(query, &[&lock_type]).await?.is_empty() {}
            Ok(())
        })
        .await
    }

    /// Repeats the request, and returns once its fence waits for the first host's transaction.
    async fn retry_up_to_the_fence(&self) -> Result<JoinHandle<Result<()>>> {
        let retry = self.second.request();
        self.wait_for_blocked("transactionid").await?;
        Ok(retry)
    }

    /// Gives a release time to arrive. A slow machine cannot make this fail.
    async fn assert_still_locked(&self) -> Result<()> {
        let result = self.second.request_within(Duration::from_secs(1)).await?;
        let error = result.expect_err("the second host ran during the commit");
        assert!(error.downcast::<LockError>()?.is_retryable());
        Ok(())
    }

    async fn finish_commit(&self) -> Result<()> {
        self.servers.database.batch_execute("SELECT pg_advisory_unlock(1)").await?;
        // The reply to this follows that to the `COMMIT`.
        Ok(self.first.connection.lock().await.batch_execute("").await?)
    }

    async fn bookings(&self) -> Result<Vec<String>> {
        let rows = self
            .servers
            .database
            .query("SELECT host FROM booking ORDER BY host", &[])
            .await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn call_to_completion_books_once() -> Result<()> {
    let fleet = Fleet::after_hang_up(Method::CallToCompletion, Fence::None).await?;
    fleet.assert_still_locked().await?;
    let retry = fleet.second.request();
    wait_for_waiters(&fleet.second.client, SEAT, 1).await;
    fleet.finish_commit().await?;
    with_timeout("the retry", retry).await??;
    assert_eq!(fleet.bookings().await?, ["first"]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn call_books_twice() -> Result<()> {
    let fleet = Fleet::after_hang_up(Method::Call, Fence::None).await?;
    with_timeout("the retry", fleet.second.request()).await??;
    fleet.finish_commit().await?;
    assert_eq!(fleet.bookings().await?, ["first", "second"]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn fence_before_the_read_books_once() -> Result<()> {
    let fleet = Fleet::after_hang_up(Method::Call, Fence::BeforeRead).await?;
    let retry = fleet.retry_up_to_the_fence().await?;
    fleet.finish_commit().await?;
    with_timeout("the retry", retry).await??;
    assert_eq!(fleet.bookings().await?, ["first"]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn fence_after_the_read_books_twice() -> Result<()> {
    let fleet = Fleet::after_hang_up(Method::Call, Fence::AfterRead).await?;
    let retry = fleet.retry_up_to_the_fence().await?;
    fleet.finish_commit().await?;
    with_timeout("the retry", retry).await??;
    assert_eq!(fleet.bookings().await?, ["first", "second"]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn call_to_completion_with_a_fence_books_once_after_a_loss() -> Result<()> {
    let fleet = Fleet::after_hang_up(Method::CallToCompletion, Fence::BeforeRead).await?;
    let operator = &fleet.second.client;
    operator.force_release(&operator.inspect(SEAT).await?[0]).await?;
    let retry = fleet.retry_up_to_the_fence().await?;
    fleet.finish_commit().await?;
    with_timeout("the retry", retry).await??;
    assert_eq!(fleet.bookings().await?, ["first"]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn fence_statement_books_once() -> Result<()> {
    let fleet = Fleet::after_hang_up(Method::Call, Fence::Statement).await?;
    fleet.assert_still_locked().await?;
    fleet.finish_commit().await?;
    with_timeout("the retry", fleet.second.request()).await??;
    assert_eq!(fleet.bookings().await?, ["first"]);
    Ok(())
}
