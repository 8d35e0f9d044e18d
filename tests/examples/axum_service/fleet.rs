//! Three instances that cache a price from PostgreSQL. The writer's commits take a second to arrive.

use std::time::Duration;

use lockwright::Client;
use support::http::{JSON, request};
use support::proxy::Proxy;
use support::server::Server;
use support::service::Service;
use support::time::with_timeout;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::{Instance, call};
use crate::Result;

const GET: &str = "GET /prices/boots";
const PUT: &str = "PUT /prices/boots";
const NAME: &str = "prices:boots";
const COMMIT_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

struct Fleet {
    writer: Instance,
    readers: Vec<Instance>,
    locks: Client,
    database: Client,
    _slow_link: Proxy,
}

impl Fleet {
    async fn start(lock_url: &str, postgres: &Service) -> Result<Self> {
        let separator = if lock_url.contains('?') { '&' } else { '?' };
        let url = format!("{lock_url}{separator}lease=9s");
        let slow_link = Proxy::to(postgres.port());
        let database = Client::connect(postgres.url()).namespace(crate::NAMESPACE).await?;
        let writer = Instance::start_with(&url, Some(postgres.url_at(slow_link.port()))).await?;
        let mut readers = Vec::new();
        for _ in 0..2 {
            readers.push(Instance::start_with(&url, Some(postgres.url())).await?);
        }
        call(writer.port, PUT, "1").await?;
        slow_link.delay(COMMIT_DELAY);
        Ok(Self {
            writer,
            readers,
            locks: Client::connect(lock_url).namespace(crate::NAMESPACE).await?,
            database,
            _slow_link: slow_link,
        })
    }

    /// Its writes fail fast until it has reconnected.
    async fn wait_for_writer(&self) -> Result {
        with_timeout("the reconnect", async {
            while self.writer.status("GET /backend").await? != 200 {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        })
        .await
    }

    async fn assert_price(&self, price: u64) -> Result {
        for reader in &self.readers {
            assert_eq!(call(reader.port, GET, "").await?, price);
        }
        Ok(())
    }

    /// Sends a write, and disconnects once it has the lock. A writer that has not yet learned of
    /// that is cancelled, and writes nothing.
    async fn abandon_write(&self, price: u64) -> Result {
        let body = price.to_string();
        let headers = format!(
            "Host: localhost\r\n{JSON}\r\nContent-Length: {}",
            body.len()
        );
        let request = format!("{PUT} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
        let send = async || {
            let mut stream = TcpStream::connect(("127.0.0.1", self.writer.port)).await?;
            stream.write_all(request.as_bytes()).await?;
            anyhow::Ok(stream)
        };
        let mut stream = send().await?;
        with_timeout("the write to start", async {
            loop {
                let is_answered = stream.try_read(&mut [0]).is_ok();
                let locks = self.locks.inspect(NAME).await?;
                let is_held = locks.iter().flat_map(|it| &it.holders).any(|it| !it.is_read);
                if is_held || self.database.fenced(NAME).peek().await?.as_ref() == Some(&body) {
                    sleep(COMMIT_DELAY / 10).await;
                    return Ok(());
                }
                // A slow reply causes a reconnect, during which the write fails fast.
                if is_answered {
                    stream = send().await?;
                }
                sleep(POLL_INTERVAL).await;
            }
        })
        .await
    }

    /// Returns the price in the database, once a commit that is on its way has had time to arrive.
    async fn settled_price(&self) -> Result<u64> {
        sleep(COMMIT_DELAY).await;
        let price = self.database.fenced(NAME).peek().await?;
        Ok(price.unwrap_or_default().parse()?)
    }

    async fn read_during_abandoned_write(&self, price: u64) -> Result {
        loop {
            self.abandon_write(price).await?;
            let read = call(self.readers[0].port, GET, "").await?;
            assert_eq!(read, self.settled_price().await?);
            if read == price {
                return self.assert_price(price).await;
            }
        }
    }

    async fn survive_disconnects_and_a_killed_reader(&mut self) -> Result {
        self.assert_price(1).await?;
        with_timeout("a write", self.read_during_abandoned_write(2)).await?;
        with_timeout("a write", self.read_during_abandoned_write(3)).await?;
        self.readers.remove(0).process.kill().await?;
        with_timeout("a write", self.read_during_abandoned_write(4)).await
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn no_stale_price_with_locks_in_redis() -> Result {
    let (mut redis, postgres) = (Server::start(), Service::postgres());
    let mut fleet = Fleet::start(&redis.url(), &postgres).await?;
    fleet.survive_disconnects_and_a_killed_reader().await?;

    // The new server knows nothing of the reader's entry.
    redis.restart();
    fleet.wait_for_writer().await?;
    call(fleet.writer.port, PUT, "5").await?;
    fleet.assert_price(5).await?;

    // Nor of this writer, so the reader can cache the old price until the writer invalidates it.
    with_timeout("a write", async {
        while fleet.database.fenced(NAME).peek().await?.as_deref() != Some("6") {
            fleet.abandon_write(6).await?;
            redis.lose_locks();
            request(fleet.readers[0].port, GET, JSON, "").await?;
            fleet.settled_price().await?;
            fleet.wait_for_writer().await?;
        }
        anyhow::Ok(())
    })
    .await?;
    with_timeout("the new price", async {
        while request(fleet.readers[0].port, GET, JSON, "").await?.body != "6" {
            sleep(POLL_INTERVAL).await;
        }
        anyhow::Ok(())
    })
    .await?;
    fleet.assert_price(6).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn no_stale_price_with_locks_in_postgres() -> Result {
    let postgres = Service::postgres();
    let mut fleet = Fleet::start(&postgres.url(), &postgres).await?;
    fleet.survive_disconnects_and_a_killed_reader().await
}
