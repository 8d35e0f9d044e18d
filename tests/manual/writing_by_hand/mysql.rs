//! The page's statements for MySQL and MariaDB, read from the page.

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use support::database::until;
use support::mysql::{Admin, for_server};
use support::service::Service;
use support::time::with_timeout;

const GUIDE: &str = include_str!("../../../docs/writing-by-hand.md");

fn statement(start: &str) -> Result<&'static str> {
    let (_, section) = GUIDE.split_once("## With MySQL").context("no section")?;
    let found = section.split(['\n', '`']).find(|text| text.starts_with(start));
    found.with_context(|| format!("no statement starts with {start:?}"))
}

/// Returns a connection within a transaction, or `None` if the fence rejects the token.
async fn begin(server: &Service, limits: &str, name: &str, token: i64) -> Result<Option<Conn>> {
    let mut connection = Conn::from_url(server.url() + "?prefer_socket=false").await?;
    connection.query_drop(limits).await?;
    connection.query_drop("BEGIN").await?;
    connection.exec_drop(statement("INSERT INTO")?, (name, token)).await?;
    let stored = connection.exec_first(statement("SELECT token")?, (name,)).await?;
    Ok((stored == Some(token)).then_some(connection))
}

/// Returns the first setting of each statement that the server accepts. MariaDB also has MySQL's.
fn first_settings() -> Vec<&'static str> {
    let (mariadb, mysql) = ("max_statement_time", "innodb_lock_wait_timeout");
    for_server(vec![mariadb, mysql], vec![mysql])
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn fence_is_freed_from_a_silent_host_and_then_rejects_it() -> Result<()> {
    let server = Service::mysql();
    Admin::connect(&server).await.execute(statement("CREATE TABLE")?).await;
    let check = async |name: &str| {
        let limits = statement(&format!("SET {name}"))?;
        let write = async |token| {
            let Some(mut connection) = begin(&server, limits, name, token).await? else {
                return Ok(false);
            };
            connection.query_drop("COMMIT").await?;
            anyhow::Ok(true)
        };
        let mut silent = begin(&server, limits, name, 1).await?.context("rejected")?;
        until("the next holder's write", async || {
            Ok(write(2).await.unwrap_or(false))
        })
        .await?;
        assert!(silent.query_drop("COMMIT").await.is_err());
        assert_eq!(
            [write(1).await?, write(2).await?, write(3).await?],
            [false, true, true]
        );
        anyhow::Ok(())
    };
    try_join_all(first_settings().into_iter().map(&check)).await?;
    Ok(())
}

/// The limit on the wait for a row does not apply to a table.
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn write_behind_a_locked_table_fails() -> Result<()> {
    let server = Service::mysql();
    let mut migration = Admin::connect(&server).await;
    migration.execute(statement("CREATE TABLE")?).await;
    migration.execute("LOCK TABLES fence WRITE").await;
    let check = async |name: &str| {
        let write = begin(&server, statement(&format!("SET {name}"))?, name, 1);
        let error = with_timeout("the write to fail", write).await.unwrap_err().to_string();
        assert!(error.contains("exceeded"), "{error}");
        anyhow::Ok(())
    };
    try_join_all(first_settings().into_iter().map(&check)).await?;
    Ok(())
}
