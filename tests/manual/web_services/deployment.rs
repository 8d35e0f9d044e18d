//! Hosts of the guide's service on Redis and PostgreSQL, where a booking stops in its `COMMIT`.

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use support::database::{Servers, create_tables};
use support::time::with_timeout;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::*;
use crate::writing_by_hand::postgres::seats;

/// A commit of a booking waits for as long as the test holds advisory lock 1.
const PAUSE_COMMITS: &str = "
    CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
        AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER pause AFTER INSERT ON booking INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION pause();
    SELECT pg_advisory_lock(1)";

pub const ROUTE: &str = "/seats/{seat}/{customer}";

/// The form of this guide, and that of "Writing by hand".
#[derive(Clone, Copy)]
pub enum Handlers {
    Transaction,
    Borrowing,
}

pub type Stop = BoxFuture<'static, ()>;

pub struct Deployment {
    pub servers: Servers,
}

/// One process of the service.
pub struct Host {
    pub port: u16,
    pub stop: oneshot::Sender<()>,
    pub served: JoinHandle<Result<()>>,
}

impl Host {
    pub async fn start<F>(serve: impl FnOnce(TcpListener, Stop) -> F) -> Result<Self>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let (stop, stopped) = oneshot::channel();
        let served = tokio::spawn(serve(listener, stopped.map(drop).boxed()));
        Ok(Self { port, stop, served })
    }

    pub async fn with(handlers: Handlers, redis_url: &str, database_url: &str) -> Result<Self> {
        match handlers {
            Handlers::Transaction => {
                let (url, pool) = (redis_url.to_owned(), PgPool::connect_lazy(database_url)?);
                Self::start(async move |listener, stop| serve(&url, pool, listener, stop).await)
                    .await
            }
            Handlers::Borrowing => seats::start(redis_url, database_url).await,
        }
    }
}

impl Deployment {
    pub async fn start() -> Result<Self> {
        let servers = Servers::start().await?;
        create_tables(&servers.database, &["writing.md", "web-services.md"]).await?;
        servers.database.batch_execute(PAUSE_COMMITS).await?;
        Ok(Self { servers })
    }

    pub async fn host(&self, handlers: Handlers) -> Result<Host> {
        Host::with(handlers, &self.redis_url(), &self.servers.database_url).await
    }

    pub fn redis_url(&self) -> String {
        format!("{}?unavailable_after=60s", self.servers.redis.url())
    }

    /// Returns the connection of a request whose `COMMIT` has begun.
    pub async fn start_booking(&self, host: &Host, customer: i64) -> Result<TcpStream> {
        loop {
            let mut request = send(host.port, customer).await?;
            tokio::select! {
                blocked = self.servers.until_blocked(1) => return blocked.map(|()| request),
                status = status(&mut request) => assert_eq!(status?, 503), // still connecting
            }
        }
    }

    pub async fn resume_commits(&self) -> Result<()> {
        Ok(self.servers.database.batch_execute("SELECT pg_advisory_unlock(1)").await?)
    }

    pub async fn customers(&self) -> Result<Vec<i64>> {
        let rows = self.servers.database.query("SELECT customer FROM booking", &[]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }
}

pub async fn send(port: u16, customer: i64) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let request = format!("PUT /seats/7/{customer} HTTP/1.1\r\nhost: test\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    Ok(stream)
}

pub async fn status(request: &mut TcpStream) -> Result<u16> {
    let mut line = String::new();
    with_timeout("a response", BufReader::new(request).read_line(&mut line)).await?;
    Ok(line.split(' ').nth(1).context("no response")?.parse()?)
}

/// Retries as a caller would, until the work has started.
pub async fn answer(port: u16, customer: i64) -> Result<u16> {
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
pub async fn hang_up(mut request: TcpStream) -> Result<()> {
    request.shutdown().await?;
    let mut response = String::new();
    let mut request = BufReader::new(request);
    with_timeout("the server to close", request.read_line(&mut response)).await?;
    assert_eq!(response, "");
    Ok(())
}
