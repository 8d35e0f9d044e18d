//! The limits and the fence that the page taught until 0.1.11, which applications have copied.

use futures_util::future::try_join_all;
use mysql_async::Conn;
use support::database::until;
use support::mysql::for_server;

use super::*;

const MARIADB_LIMITS: &str = "SET max_statement_time = 5, idle_transaction_timeout = 10";
const MYSQL_LIMITS: &str =
    "SET innodb_lock_wait_timeout = 5, lock_wait_timeout = 5, wait_timeout = 10";
const RAISE: &str = "INSERT INTO fence VALUES (?, ?) ON DUPLICATE KEY UPDATE token = GREATEST(token, VALUES(token))";
const READ: &str = "SELECT token FROM fence WHERE name = ? FOR UPDATE";

/// Checks each set of limits that the server accepts. MariaDB also has MySQL's.
pub async fn check() -> Result<()> {
    let accepted = for_server(vec![MARIADB_LIMITS, MYSQL_LIMITS], vec![MYSQL_LIMITS]);
    let check_with = async |limits| {
        tokio::try_join!(
            fence_is_freed_from_a_silent_host_and_then_rejects_it(limits),
            write_behind_a_locked_table_fails(limits),
        )
    };
    try_join_all(accepted.into_iter().map(&check_with)).await?;
    Ok(())
}

/// Returns a connection within a transaction, or `None` if the fence rejects the token.
async fn begin(url: &str, limits: &str, token: i64) -> Result<Option<Conn>> {
    let mut connection = Conn::from_url(format!("{url}?prefer_socket=false")).await?;
    connection.query_drop(limits).await?;
    connection.query_drop("BEGIN").await?;
    connection.exec_drop(RAISE, ("a", token)).await?;
    let stored = connection.exec_first(READ, ("a",)).await?;
    Ok((stored == Some(token)).then_some(connection))
}

async fn fence_is_freed_from_a_silent_host_and_then_rejects_it(limits: &str) -> Result<()> {
    let url = Parcel::create().await?.url;
    let write = async |token| {
        let Some(mut connection) = begin(&url, limits, token).await? else {
            return Ok(false);
        };
        connection.query_drop("COMMIT").await?;
        anyhow::Ok(true)
    };
    let mut silent = begin(&url, limits, 1).await?.context("rejected")?;
    until("the next holder's write", async || {
        Ok(write(2).await.unwrap_or(false))
    })
    .await?;
    assert!(silent.query_drop("COMMIT").await.is_err());
    assert_eq!(
        [write(1).await?, write(2).await?, write(3).await?],
        [false, true, true]
    );
    Ok(())
}

/// The limit on the wait for a row does not apply to a table.
async fn write_behind_a_locked_table_fails(limits: &str) -> Result<()> {
    let mut parcel = Parcel::create().await?;
    parcel.admin.execute("LOCK TABLES fence WRITE").await;
    let write = begin(&parcel.url, limits, 1);
    let error = with_timeout("the write to fail", write).await.unwrap_err().to_string();
    assert!(error.contains("exceeded"), "{error}");
    Ok(())
}
