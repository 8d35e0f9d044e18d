//! Statements overlap on a session of the client's own. Behind a transaction pooler, they take turns
//! unless the URL says otherwise.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use client_support::clients::wait_until_no_locks;
use futures_util::FutureExt;
use futures_util::future::join_all;
use lockwright::{Client, LockError};
use support::progress::try_join_steadily;
use support::service::Service;
use support::time::{eventually, with_timeout};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::sleep;

use super::database::Database;
use crate::{Result, relay};

/// Gives a client the time to send a statement too early.
const READY_DELAY: Duration = Duration::from_millis(30);

/// A relay that records statements, and holds back the `ReadyForQuery` that ends each.
#[derive(Clone, Default)]
struct Tap {
    traffic: Arc<Mutex<Traffic>>,
    is_paused: watch::Sender<bool>,
}

#[derive(Default)]
struct Traffic {
    /// The number of unfinished statements on each connection.
    in_flight: Vec<usize>,
    most_in_flight: usize,
    /// The text and parameters of each statement.
    statements: Vec<String>,
}

impl Tap {
    async fn connect(&self, server: &Service, options: &str) -> Result<Client> {
        let tap = self.clone();
        let port = relay::start(server.port(), move |client, server| {
            tap.clone().forward(client, server)
        });
        let url = format!("{}?sslmode=disable&{options}", server.url_at(port.await?));
        Ok(Client::connect(url).await?)
    }

    async fn forward(self, mut client: TcpStream, mut server: TcpStream) -> Result {
        server.write_all(&read_body(&mut client).await?).await?;
        let connection = self.with(|traffic| {
            // The login ends like a statement.
            traffic.in_flight.push(1);
            traffic.in_flight.len() - 1
        });
        let (mut from_client, mut to_client) = client.split();
        let (mut from_server, mut to_server) = server.split();
        let requests = async {
            let mut statement = Vec::new();
            while let Ok(message) = read_message(&mut from_client).await {
                statement.extend(&message);
                if matches!(message[0], b'Q' | b'S') {
                    self.with(|traffic| traffic.record(connection, &statement));
                    to_server.write_all(&std::mem::take(&mut statement)).await?;
                }
            }
            anyhow::Ok(())
        };
        let replies = async {
            while let Ok(message) = read_message(&mut from_server).await {
                if message[0] == b'Z' {
                    sleep(READY_DELAY).await;
                    self.is_paused.subscribe().wait_for(|is_paused| !is_paused).await?;
                    self.with(|traffic| traffic.in_flight[connection] -= 1);
                }
                to_client.write_all(&message).await?;
            }
            anyhow::Ok(())
        };
        tokio::select! {
            result = requests => result,
            result = replies => result,
        }
    }

    fn with<T>(&self, access: impl FnOnce(&mut Traffic) -> T) -> T {
        access(&mut self.traffic.lock().unwrap())
    }

    fn most_in_flight(&self) -> usize {
        self.with(|traffic| traffic.most_in_flight)
    }

    /// Returns the positions of the statements that contain `text`.
    fn find(&self, text: &str) -> Vec<usize> {
        self.with(|Traffic { statements, .. }| {
            (0..statements.len())
                .filter(|&index| statements[index].contains(text))
                .collect()
        })
    }
}

impl Traffic {
    fn record(&mut self, connection: usize, statement: &[u8]) {
        self.in_flight[connection] += 1;
        self.most_in_flight = self.most_in_flight.max(self.in_flight[connection]);
        self.statements.push(String::from_utf8_lossy(statement).into_owned());
    }
}

async fn read_message(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>> {
    Ok([vec![stream.read_u8().await?], read_body(stream).await?].concat())
}

/// Returns a message from its length onwards.
async fn read_body(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    let mut body = length.to_be_bytes().to_vec();
    body.resize(length as usize, 0);
    stream.read_exact(&mut body[4..]).await?;
    Ok(body)
}

/// Installs the schema in advance, because its text contains the words that tests search for.
async fn server_with_schema() -> Result<Service> {
    let server = Service::postgres();
    Client::connect(server.url()).await?.close().await;
    Ok(server)
}

async fn write_concurrently(client: &Client, count: usize) -> Result {
    let write = async |index| client.fenced(format!("value{index}")).set(1, "written").await;
    try_join_steadily((0..count).map(write)).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn concurrent_requests_are_batched_behind_a_pooler() -> Result {
    let server = Service::postgres();
    let (pool, tap) = (Service::pgbouncer(&server), Tap::default());
    let client = tap.connect(&pool, "lease=10m").await?;

    let acquire = async |index| client.lock(format!("batched{index}")).await;
    let guards = try_join_steadily((0..200).map(acquire)).await?;
    let statements = tap.find("batched").len();
    assert!(statements <= 20, "{statements} statements");

    drop(guards);
    write_concurrently(&client, 5).await?;
    wait_until_no_locks(&client).await;
    assert_eq!(tap.most_in_flight(), 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cancellation_and_timeout_cause_no_overlap_behind_a_pooler() -> Result {
    let server = Service::postgres();
    let (pool, tap) = (Service::pgbouncer(&server), Tap::default());
    let client = tap.connect(&pool, "lease=12s&unavailable_after=60s").await?;

    tap.is_paused.send_replace(true);
    let connections = tap.with(|traffic| traffic.in_flight.len());
    assert!(client.lock("cancelled").lock().now_or_never().is_none());
    let next = tokio::spawn(client.lock("next").lock());
    eventually("a reconnect", || {
        tap.with(|traffic| traffic.in_flight.len()) > connections
    })
    .await;
    tap.is_paused.send_replace(false);

    with_timeout("the next lock", next).await??.unlock().await?;
    wait_until_no_locks(&client).await;
    assert_eq!(tap.most_in_flight(), 1);
    Ok(())
}

/// The server reports an error before it has finished the statement.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn errors_cause_no_overlap_behind_a_pooler() -> Result {
    let database = Database::with_v1().await?;
    let (pool, tap) = (
        Service::pgbouncer_as(&database.server, "app"),
        Tap::default(),
    );
    database.client().await?;
    database
        .execute("ALTER TABLE lockwright.ticket ADD CHECK (lock NOT LIKE '%bad')")
        .await?;
    let client = tap.connect(&pool, "lease=10m").await?;
    let names = ["a", "b", "bad", "c", "d"];
    let results = join_all(names.map(|name| client.lock(name).lock()));
    for (name, result) in names.into_iter().zip(with_timeout("the locks", results).await) {
        match result {
            Ok(guard) if name != "bad" => guard.unlock().await?,
            Err(LockError::Refused(_)) if name == "bad" => {}
            other => panic!("{name}: {other:?}"),
        }
    }
    assert_eq!(tap.most_in_flight(), 1);
    Ok(())
}

/// Each write needs a statement of its own, so the backlog lasts until a renewal is due.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn renewal_overtakes_a_backlog_behind_a_pooler() -> Result {
    let server = server_with_schema().await?;
    let (pool, tap) = (Service::pgbouncer(&server), Tap::default());
    let client = tap.connect(&pool, "lease=15s&unavailable_after=60s").await?;
    let guard = client.lock("held").await?;
    write_concurrently(&client, 250).await?;

    let (renewals, writes) = (tap.find("renew"), tap.find("written"));
    let is_among_writes = |renewal| (writes[0]..writes[writes.len() - 1]).contains(renewal);
    assert!(renewals.iter().any(is_among_writes), "{renewals:?}");
    assert_eq!(tap.most_in_flight(), 1);
    Ok(guard.unlock().await?)
}

const LISTINGS: usize = 40;

async fn list_concurrently(client: &Client) -> Result {
    try_join_steadily((0..LISTINGS).map(|_| client.inspect("listed"))).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lock_request_overtakes_listings_behind_a_pooler() -> Result {
    let server = server_with_schema().await?;
    let (pool, tap) = (Service::pgbouncer(&server), Tap::default());
    let client = tap.connect(&pool, "lease=10m&unavailable_after=60s").await?;
    let lock = async {
        eventually("a listing", || !tap.find("listed").is_empty()).await;
        let listings_sent = tap.find("listed").len();
        anyhow::Ok((listings_sent, client.lock("bystander").await?))
    };
    let ((), (listings_sent, _guard)) = tokio::try_join!(list_concurrently(&client), lock)?;

    let request = tap.find("bystander")[0];
    let listings_before = tap.find("listed").iter().filter(|&&listing| listing < request).count();
    // The tap may not have seen the listing in flight, and a sweep may take the request's turn.
    assert!(
        listings_before <= listings_sent + 3,
        "{listings_before} listings went first"
    );
    assert_eq!(tap.most_in_flight(), 1);
    Ok(())
}

/// Otherwise the next holder could read the value before the write.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn release_overtakes_listings_but_not_a_fenced_write() -> Result {
    let server = server_with_schema().await?;
    let (pool, tap) = (Service::pgbouncer(&server), Tap::default());
    let client = tap.connect(&pool, "lease=10m&unavailable_after=60s").await?;
    let guard = client.lock("held").await?;
    let release = async {
        eventually("a listing", || !tap.find("listed").is_empty()).await;
        anyhow::Ok(guard.unlock().await?)
    };
    tokio::try_join!(
        list_concurrently(&client),
        write_concurrently(&client, 5),
        release
    )?;

    let (writes, listings) = (tap.find("written"), tap.find("listed"));
    let release = tap.find("release")[0];
    assert!(writes.iter().all(|&write| write < release), "{writes:?}");
    assert!(release < listings[LISTINGS - 1], "{listings:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn option_enables_pipelining_without_listening() -> Result {
    let server = Service::postgres();
    let (pool, tap) = (Service::pgbouncer(&server), Tap::default());
    let client = tap.connect(&pool, "pipeline=true").await?;
    tap.is_paused.send_replace(true);
    tokio::select! {
        result = write_concurrently(&client, 3) => panic!("finished early: {result:?}"),
        () = eventually("a full pipeline", || tap.most_in_flight() >= 3) => {}
    }
    assert!(tap.find("LISTEN").is_empty());
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn option_disables_pipelining_but_not_listening() -> Result {
    let (server, tap) = (Service::postgres(), Tap::default());
    let client = tap.connect(&server, "pipeline=false").await?;
    write_concurrently(&client, 5).await?;
    assert_eq!(tap.most_in_flight(), 1);
    assert!(!tap.find("LISTEN").is_empty());
    Ok(())
}

#[tokio::test]
async fn invalid_option_is_explained() -> Result {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    for (option, explanation) in [
        ("pipeline=3", "`pipeline`: expected true or false"),
        ("pipelined=true", "did you mean `pipeline`?"),
        ("pipeline=on&pipeline=off", "sets `pipeline` more than once"),
    ] {
        let url = format!("postgres://{}/d?{option}", listener.local_addr()?);
        let error = Client::connect(url).await.expect_err(option);
        assert!(error.to_string().contains(explanation), "{error}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn own_session_is_pipelined() -> Result {
    let server = Service::postgres();
    let pool = Service::pgbouncer(&server);
    for (server, options) in [(&server, ""), (&pool, "pgbouncer=false")] {
        let tap = Tap::default();
        let client = tap.connect(server, options).await?;
        tap.is_paused.send_replace(true);
        tokio::select! {
            result = write_concurrently(&client, 3) => panic!("finished early: {result:?}"),
            () = eventually("a full pipeline", || tap.most_in_flight() >= 3) => {}
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cancelled_listing_is_not_sent() -> Result {
    let server = server_with_schema().await?;
    let (pool, tap) = (Service::pgbouncer(&server), Tap::default());
    let client = tap.connect(&pool, "lease=10m").await?;

    // The dispatcher runs on this thread, so it finds all of these cancelled.
    for _ in 0..20 {
        assert!(client.lock("unread").is_locked().now_or_never().is_none());
    }
    assert!(!client.lock("awaited").is_locked().await?);
    assert_eq!(tap.find("awaited").len(), 1);
    assert_eq!(tap.find("unread").len(), 0);
    Ok(())
}
