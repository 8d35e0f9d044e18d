//! The guide's service over HTTP, on Redis and PostgreSQL. Each test stops a booking in its `COMMIT`.

use anyhow::Context;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::*;
use crate::support::server::Server;
use crate::support::service::Service;
use crate::support::time::with_timeout;

/// A commit of a booking waits for as long as the test holds advisory lock 1.
const PAUSE_COMMITS: &str = "
    CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER pause AFTER INSERT ON booking INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION pause();
    SELECT pg_advisory_lock(1)";

struct Deployment {
    redis: Server,
    postgres: Service,
    database: tokio_postgres::Client,
}

/// One process of the service.
struct Host {
    port: u16,
    stop: oneshot::Sender<()>,
    served: JoinHandle<Result<()>>,
}

async fn connect(postgres: &Service) -> Result<tokio_postgres::Client> {
    let (client, connection) =
        tokio_postgres::connect(&postgres.url(), tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

async fn until(what: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let poll = async {
        while !condition().await? {
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    };
    with_timeout(what, poll).await
}

impl Deployment {
    async fn start() -> Result<Self> {
        let (redis, postgres) = (Server::start(), Service::postgres());
        let database = connect(&postgres).await?;
        let guide = include_str!("../../../docs/web-services.md");
        let schema = guide.split("```").find_map(|block| block.strip_prefix("sql\n"));
        database.batch_execute(schema.context("no schema")?).await?;
        database.batch_execute(PAUSE_COMMITS).await?;
        Ok(Self {
            redis,
            postgres,
            database,
        })
    }

    async fn host(&self) -> Result<Host> {
        let pool = Arc::new(Mutex::new(connect(&self.postgres).await?));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let (stop, stopped) = oneshot::channel();
        let url = format!("{}?unavailable_after=60s", self.redis.url());
        let stopped = async { stopped.await.unwrap_or(()) };
        let served = tokio::spawn(async move { serve(&url, pool, listener, stopped).await });
        Ok(Host { port, stop, served })
    }

    async fn until_blocked(&self, transactions: usize) -> Result<()> {
        let waiting = "SELECT FROM pg_locks WHERE NOT granted";
        let are_blocked =
            async || Ok(self.database.query(waiting, &[]).await?.len() == transactions);
        until("transactions to wait", are_blocked).await
    }

    /// Returns the connection of a request whose `COMMIT` has begun.
    async fn start_booking(&self, host: &Host, customer: i64) -> Result<TcpStream> {
        loop {
            let mut request = send(host.port, customer).await?;
            tokio::select! {
                blocked = self.until_blocked(1) => return blocked.map(|()| request),
                status = status(&mut request) => assert_eq!(status?, 503), // still connecting
            }
        }
    }

    async fn resume_commits(&self) -> Result<()> {
        Ok(self.database.batch_execute("SELECT pg_advisory_unlock(1)").await?)
    }

    async fn customers(&self) -> Result<Vec<i64>> {
        let rows = self.database.query("SELECT customer FROM booking", &[]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }
}

async fn send(port: u16, customer: i64) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let request = format!("PUT /seats/7/{customer} HTTP/1.1\r\nhost: test\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    Ok(stream)
}

async fn status(request: &mut TcpStream) -> Result<u16> {
    let mut line = String::new();
    with_timeout("a response", BufReader::new(request).read_line(&mut line)).await?;
    Ok(line.split(' ').nth(1).context("no response")?.parse()?)
}

/// Retries as a caller would, until the work has started.
async fn answer(port: u16, customer: i64) -> Result<u16> {
    let retry = async {
        loop {
            match status(&mut send(port, customer).await?).await? {
                503 => sleep(Duration::from_millis(10)).await,
                status => return Ok(status),
            }
        }
    };
    with_timeout("the work to start", retry).await
}

/// Returns once the server has dropped the handler, and closed the connection.
async fn hang_up(mut request: TcpStream) -> Result<()> {
    request.shutdown().await?;
    let mut response = String::new();
    let mut request = BufReader::new(request);
    with_timeout("the server to close", request.read_line(&mut response)).await?;
    assert_eq!(response, "");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn lock_outlasts_a_caller_that_hangs_up_during_the_commit() -> Result<()> {
    let deployment = Deployment::start().await?;
    let (first, second) = (deployment.host().await?, deployment.host().await?);
    hang_up(deployment.start_booking(&first, 1).await?).await?;

    assert_eq!(status(&mut send(second.port, 2).await?).await?, 503);
    deployment.resume_commits().await?;
    assert_eq!(answer(second.port, 2).await?, 409);
    assert_eq!(answer(second.port, 1).await?, 200);
    assert_eq!(deployment.customers().await?, [1]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn fence_stops_the_second_holder_after_a_restart_of_redis() -> Result<()> {
    let mut deployment = Deployment::start().await?;
    let (first, second) = (deployment.host().await?, deployment.host().await?);
    let mut request = deployment.start_booking(&first, 1).await?;
    deployment.redis.restart();

    let overlap = async {
        deployment.until_blocked(2).await?;
        deployment.resume_commits().await
    };
    let (refusal, ()) = tokio::try_join!(answer(second.port, 2), overlap)?;
    assert_eq!(deployment.customers().await?, [1]);
    assert_eq!(refusal, 409);
    // 200 if the first host has yet to reconnect, and so does not know of the loss.
    assert!([200, 500].contains(&status(&mut request).await?));
    assert_eq!(answer(first.port, 1).await?, 200);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn stopping_waits_for_a_write_whose_caller_has_hung_up() -> Result<()> {
    let deployment = Deployment::start().await?;
    let (first, second) = (deployment.host().await?, deployment.host().await?);
    hang_up(deployment.start_booking(&first, 1).await?).await?;
    drop(first.stop);

    assert_eq!(status(&mut send(second.port, 2).await?).await?, 503);
    assert!(!first.served.is_finished());
    deployment.resume_commits().await?;
    with_timeout("the host to stop", first.served).await??;
    assert_eq!(deployment.customers().await?, [1]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn fence_rejects_an_earlier_holder() -> Result<()> {
    let mut deployment = Deployment::start().await?;
    for (token, is_accepted) in [(2, true), (2, true), (1, false), (3, true)] {
        let transaction = deployment.database.transaction().await?;
        assert_eq!(
            fence(&transaction, "seat:7", token).await.is_ok(),
            is_accepted
        );
        transaction.commit().await?;
    }
    Ok(())
}
