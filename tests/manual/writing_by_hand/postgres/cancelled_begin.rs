//! sqlx can return a connection to the pool within its transaction if `begin` is cancelled.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use anyhow::Result;
use sqlx::{PgPool, query};
use support::database::connect;
use support::service::Service;
use support::time::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use super::begin;

/// A link to the database that delays the first `BEGIN` until the test lets it pass.
#[derive(Default)]
struct BeginGate {
    has_stopped: AtomicBool,
    opened: Notify,
}

impl BeginGate {
    async fn serve(self: Arc<Self>, listener: TcpListener, database_port: u16) -> Result<()> {
        loop {
            let (client, _) = listener.accept().await?;
            let server = TcpStream::connect(("127.0.0.1", database_port)).await?;
            tokio::spawn(self.clone().forward(client, server));
        }
    }

    async fn forward(self: Arc<Self>, client: TcpStream, server: TcpStream) -> Result<()> {
        let (mut requests, mut to_client) = client.into_split();
        let (mut replies, mut to_server) = server.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut replies, &mut to_client).await });
        let mut buffer = [0; 4096];
        while let length @ 1.. = requests.read(&mut buffer).await? {
            let request = &buffer[..length];
            if request.ends_with(b"BEGIN\0") && !self.has_stopped.swap(true, SeqCst) {
                self.opened.notified().await;
            }
            to_server.write_all(request).await?;
        }
        Ok(())
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn timeout_during_begin_loses_no_later_write() -> Result<()> {
    let postgres = Service::postgres();
    let database = connect(&postgres.url()).await?;
    database.batch_execute("CREATE TABLE later (id INT)").await?;
    let (gate, listener) = (
        Arc::<BeginGate>::default(),
        TcpListener::bind("127.0.0.1:0").await?,
    );
    let url = postgres.url_at(listener.local_addr()?.port());
    tokio::spawn(gate.clone().serve(listener, postgres.port()));
    let pool = PgPool::connect(&url).await?;

    tokio::select! {
        begun = begin(pool.clone()) => panic!("{begun:?}"),
        () = eventually("the BEGIN", || gate.has_stopped.load(SeqCst)) => {}
    }
    gate.opened.notify_one();

    // Write once on each of the pool's connections.
    eventually("idle connections", || {
        pool.num_idle() == pool.size() as usize
    })
    .await;
    let mut connections = Vec::new();
    for _ in 0..pool.size() {
        let mut connection = pool.acquire().await?;
        query("INSERT INTO later VALUES (1)").execute(&mut *connection).await?;
        connections.push(connection);
    }
    assert!(!connections.is_empty());
    assert_eq!(
        database.query("SELECT FROM later", &[]).await?.len(),
        connections.len()
    );
    Ok(())
}
