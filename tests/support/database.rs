//! The PostgreSQL database in which the guides' code keeps its data, and the Redis beside it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls};

use crate::failures::Network;
use crate::server::Server;
use crate::service::Service;
use crate::time::with_timeout;

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs");

/// What the hosts of one test share: Redis for their locks, and an empty database for their data.
pub struct Servers {
    pub redis: Server,
    /// The test's own connection, which has no timeouts.
    pub database: Client,
    pub database_url: String,
    /// Carries the connections to the routed URLs, which are for the host that fails.
    pub network: Network,
    _postgres: Arc<Service>,
}

impl Servers {
    pub async fn start() -> Result<Self> {
        let postgres = Arc::new(Service::postgres());
        Self::start_with(postgres.url(), postgres).await
    }

    /// Creates a database on a server that concurrent cases share.
    pub async fn start_on(postgres: &Arc<Service>) -> Result<Self> {
        Self::start_with(create_database(postgres).await?, postgres.clone()).await
    }

    async fn start_with(database_url: String, postgres: Arc<Service>) -> Result<Self> {
        Ok(Self {
            redis: Server::start(),
            database: connect(&database_url).await?,
            database_url,
            network: Network::default(),
            _postgres: postgres,
        })
    }

    pub fn routed_redis_url(&mut self) -> String {
        self.network.route(&self.redis.url())
    }

    pub fn routed_database_url(&mut self) -> String {
        self.network.route(&self.database_url)
    }

    pub async fn until_blocked(&self, transactions: usize) -> Result<()> {
        until_blocked(&self.database, transactions).await
    }
}

pub async fn connect(url: &str) -> Result<Client> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Creates an empty database and returns its URL, so that concurrent cases can share a server.
pub async fn create_database(postgres: &Service) -> Result<String> {
    let (url, name) = (postgres.url(), format!("case_{}", fastrand::u64(..)));
    connect(&url).await?.batch_execute(&format!("CREATE DATABASE {name}")).await?;
    let (server, _) = url.rsplit_once('/').context("no database")?;
    Ok(format!("{server}/{name}"))
}

/// Runs the SQL block of each of these pages in `docs`.
pub async fn create_tables(database: &Client, pages: &[&str]) -> Result<()> {
    for page in pages {
        let guide = std::fs::read_to_string(format!("{DOCS}/{page}"))?.replace("\r\n", "\n");
        let schema = guide.split("```").find_map(|block| block.strip_prefix("sql\n"));
        database.batch_execute(schema.context("no schema")?).await?;
    }
    Ok(())
}

pub async fn until(what: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let poll = async {
        while !condition().await? {
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    };
    with_timeout(what, poll).await
}

pub async fn until_blocked(database: &Client, transactions: usize) -> Result<()> {
    let waiting = "SELECT FROM pg_locks JOIN pg_stat_activity USING (pid)
        WHERE NOT granted AND datname = current_database()";
    let are_blocked = async || Ok(database.query(waiting, &[]).await?.len() == transactions);
    until("transactions to wait", are_blocked).await
}
