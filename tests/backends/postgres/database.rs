//! A PostgreSQL server with a superuser session.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::PathBuf;

use lockwright::Client;
use support::service::Service;
use tokio_postgres::NoTls;
use tokio_postgres::types::FromSqlOwned;

use crate::Result;

pub const ALL_PERMITS: u32 = 1_000_000_000;

pub struct Database {
    pub server: Service,
    admin: tokio_postgres::Client,
}

impl Database {
    /// Starts an empty database with an unprivileged role named `app`.
    pub async fn start() -> Result<Self> {
        Self::on(Service::postgres()).await
    }

    /// Like [`Database::start`], on a new server of the caller's choice.
    pub async fn on(server: Service) -> Result<Self> {
        let admin = session(&server).await?;
        admin.batch_execute("CREATE ROLE app LOGIN").await?;
        Ok(Self { server, admin })
    }

    /// Starts a database with schema version 1, on which `app` has only the documented privileges.
    pub async fn with_v1() -> Result<Self> {
        let database = Self::start().await?;
        let setup = concat!(
            "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;",
            include_str!("../../../sql/lock.v1.sql"),
            "GRANT USAGE ON SCHEMA lockwright TO app;
            GRANT ALL ON ALL TABLES IN SCHEMA lockwright TO app;
            GRANT ALL ON ALL SEQUENCES IN SCHEMA lockwright TO app;
            GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA lockwright TO app"
        );
        database.execute(setup).await?;
        Ok(database)
    }

    /// Connects as the superuser, which installs or upgrades the schema.
    pub async fn client(&self) -> Result<Client> {
        Ok(Client::connect(self.server.url()).await?)
    }

    pub async fn unprivileged_client(&self) -> Result<Client> {
        Ok(Client::connect(self.url_as("app")).await?)
    }

    /// Returns the URL for `user` or `user:password`.
    pub fn url_as(&self, credentials: &str) -> String {
        self.server.url().replace("postgres@", &format!("{credentials}@"))
    }

    /// Writes a file in the data directory that only the server can read.
    pub async fn write_file(&self, name: &str, contents: &str) -> Result {
        let directory = PathBuf::from(self.value::<String>("SHOW data_directory").await?);
        let path = directory.join(name);
        fs::write(&path, contents)?;
        fs::set_permissions(&path, PermissionsExt::from_mode(0o600))?;
        Ok(chown(path, Some(directory.metadata()?.uid()), None)?)
    }

    pub async fn restart(&mut self) -> Result {
        self.server.restart();
        self.admin = session(&self.server).await?;
        Ok(())
    }

    pub async fn connections(&self, application: &str) -> Result<i64> {
        self.value(&format!(
            "SELECT count(*) FROM pg_stat_activity WHERE application_name = '{application}'"
        ))
        .await
    }

    pub async fn execute(&self, sql: &str) -> Result {
        Ok(self.admin.batch_execute(sql).await?)
    }

    pub async fn value<T: FromSqlOwned>(&self, sql: &str) -> Result<T> {
        Ok(self.admin.query_one(sql, &[]).await?.try_get(0)?)
    }

    pub async fn is_upgraded(&self) -> Result<bool> {
        self.value("SELECT to_regproc('lockwright.lock_v2') IS NOT NULL").await
    }

    /// Sends a request for the exclusive lock `a` as a version 1 client with an 8 s lease would.
    pub async fn call_v1(&self, operation: &str, ticket: &str) -> Result<String> {
        self.value(&format!(
            "SELECT lockwright.lock_v1(
                '{operation}', 'lockwright/a', '{ticket}', {ALL_PERMITS}, {ALL_PERMITS}, 8000, '{ticket}', 5000)"
        ))
        .await
    }
}

pub async fn session(server: &Service) -> Result<tokio_postgres::Client> {
    let (client, connection) = tokio_postgres::connect(&server.url(), NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}
