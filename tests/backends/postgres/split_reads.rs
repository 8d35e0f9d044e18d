//! Behind a pooler that sends reads to a standby, every statement still reaches the primary.

use std::time::{Duration, UNIX_EPOCH};

use lockwright::Client;
use support::proxy::{Fault, Proxy};
use support::service::Service;
use support::time::eventually;
use tokio_postgres::NoTls;

use super::database::{Database, session};
use super::pgpool::Pgpool;
use crate::Result;

/// A database behind Pgpool-II, whose standby applies no further changes.
struct Deployment {
    pgpool: Pgpool,
    /// Captures the statements of lockwright's clients.
    to_standby: Proxy,
    _standby: Service,
    database: Database,
}

impl Deployment {
    /// Starts with the current schema, on which `app` has only the documented privileges.
    async fn start() -> Result<Self> {
        let database = Database::with_v1().await?;
        database.client().await?.close().await;
        let standby = Service::postgres_standby(database.server.port());
        session(&standby).await?.batch_execute("SELECT pg_wal_replay_pause()").await?;
        let to_standby = Proxy::to(standby.port());
        to_standby.inject("/* lockwright ", Fault::Duplicate, usize::MAX);
        let deployment = Self {
            pgpool: Pgpool::start(database.server.port(), to_standby.port()).await?,
            to_standby,
            _standby: standby,
            database,
        };
        let sql = "/* a comment */ SELECT pg_is_in_recovery()";
        let rows = deployment.session().await?.query_typed(sql, &[]).await?;
        assert!(rows[0].get::<_, bool>(0), "reads must go to the standby");
        Ok(deployment)
    }

    fn url_at(&self, port: u16) -> String {
        self.database.server.url_at(port).replace("postgres@", "app@")
    }

    async fn client(&self) -> Result<Client> {
        Ok(Client::connect(self.url_at(self.pgpool.port())).await?)
    }

    async fn session(&self) -> Result<tokio_postgres::Client> {
        let url = self.url_at(self.pgpool.port());
        let (session, connection) = tokio_postgres::connect(&url, NoTls).await?;
        tokio::spawn(connection);
        Ok(session)
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn scheduled_job_runs_once() -> Result {
    let deployment = Deployment::start().await?;
    let slot = UNIX_EPOCH + Duration::from_secs(60);
    for expected in [Some(()), None] {
        let job = deployment.client().await?.lock("invoices");
        let outcome = job.call_once(slot, async |_| anyhow::Ok(())).await?;
        assert_eq!(outcome, expected);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn no_statement_reaches_the_standby() -> Result {
    let deployment = Deployment::start().await?;
    let polls = Proxy::to(deployment.pgpool.port());
    polls.inject("is_wanted", Fault::Duplicate, 1);
    let client = Client::connect(deployment.url_at(polls.port())).await?;

    for name in ["plain", "wild*card"] {
        let guard = client.lock(name).await?;
        assert!(client.lock(name).is_locked().await?, "{name}");
        assert_eq!(client.inspect(name).await?.len(), 1, "{name}");
        eventually("a poll", || polls.captured() > 0).await;
        let handle = guard.detach(Duration::from_secs(60)).await?;
        client.resume(&handle).await?.unlock().await?;
    }
    client.semaphore("pool", 2).resize(3).await?;
    assert_eq!(client.semaphore("pool", 2).size().await?, 3);
    client.fenced("value").set(1, "new").await?;
    assert_eq!(client.fenced("value").peek().await?.as_deref(), Some("new"));
    #[cfg(feature = "cli")]
    {
        lockwright::cli_support::slot_records(&client, "*").await?;
        lockwright::cli_support::diagnose(&client).await?;
    }
    assert_eq!(deployment.to_standby.captured(), 0);
    Ok(())
}

/// A reply from the standby would keep cached values in use while the primary hangs.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn health_check_goes_to_the_primary() -> Result {
    let deployment = Deployment::start().await?;
    let checks = Proxy::to(deployment.pgpool.port());
    checks.inject("(SELECT 1)", Fault::Duplicate, 2);
    let client = Client::connect(deployment.url_at(checks.port())).await?;
    let cached = client.rw_lock("a").cached();
    cached.get(async { anyhow::Ok(()) }).await?;
    // The client sends the second check only after the reply to the first.
    eventually("two health checks", || {
        assert_eq!(deployment.to_standby.captured(), 0);
        checks.captured() == 2
    })
    .await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn fence_runs_on_the_primary() -> Result {
    let deployment = Deployment::start().await?;
    let guard = deployment.database.client().await?.lock("a").await?;
    let mut session = deployment.session().await?;
    let transaction = session.transaction().await?;
    transaction.batch_execute(&guard.fence()?).await?;
    Ok(transaction.commit().await?)
}

/// A locking clause on the table would need the privilege to update it.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn fenced_read_needs_no_privilege_to_write() -> Result {
    let database = Database::with_v1().await?;
    database.client().await?.fenced("a").set(1, "value").await?;
    database
        .execute("REVOKE INSERT, UPDATE, DELETE ON lockwright.fenced FROM app")
        .await?;
    let reader = database.unprivileged_client().await?;
    assert_eq!(reader.fenced("a").peek().await?.as_deref(), Some("value"));
    Ok(())
}
