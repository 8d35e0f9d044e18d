//! Installation, upgrades, privileges and other applications' data.

use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use support::time::with_timeout;

use super::database::{Database, session};
use crate::Result;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn concurrent_clients_upgrade_v1_under_live_locks() -> Result {
    assert_upgrade_preserves_locks(async |database| {
        try_join_all((0..4).map(|_| database.client())).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn documented_manual_upgrade_works_and_can_be_repeated() -> Result {
    let command = r#"cat sql/lock/*.v2.sql sql/upgrade.v2.sql |
        psql "$DATABASE_URL" -X --single-transaction -v ON_ERROR_STOP=1 -f -"#;
    assert_upgrade_preserves_locks(async |database| {
        for _ in 0..2 {
            let output = std::process::Command::new("sh")
                .args(["-c", command])
                .env("DATABASE_URL", database.server.url())
                .output()?;
            assert!(output.status.success(), "{output:?}");
        }
        Ok(())
    })
    .await
}

/// Upgrades while a role without DDL rights has a hold, a fenced transaction and waiters.
async fn assert_upgrade_preserves_locks(upgrade: impl AsyncFnOnce(&Database) -> Result) -> Result {
    let database = Database::with_v1().await?;
    let client = database.unprivileged_client().await?;
    let mut guard = client.fair_lock("a").await?;
    let mut waiters = Vec::new();
    for count in 1..=3 {
        waiters.push(tokio::spawn(client.fair_lock("a").lock()));
        wait_for_waiters(&client, "a", count).await;
    }
    database
        .execute("UPDATE lockwright.ticket SET since = since - interval '1 hour'")
        .await?;
    let transaction = session(&database.server).await?;
    transaction.batch_execute(&format!("BEGIN; {}", guard.fence()?)).await?;

    assert!(!database.is_upgraded().await?);
    upgrade(&database).await?;
    assert!(database.is_upgraded().await?);

    transaction.batch_execute("COMMIT").await?;
    assert_eq!(database.call_v1("try", "old:1").await?, "busy");
    assert_eq!(client.inspect("a").await?[0].waiters.len(), 3);
    for waiter in waiters {
        let previous = guard.token();
        guard.unlock().await?;
        guard = with_timeout("the handoff", waiter).await??;
        assert!(guard.token() > previous);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn role_without_ddl_rights_is_told_how_to_install() -> Result {
    let database = Database::start().await?;
    let error = database.unprivileged_client().await.expect_err("no schema").to_string();
    assert!(
        error.contains("permission denied") && error.contains("sql/upgrade.v2.sql"),
        "{error}"
    );

    database.execute("GRANT CREATE ON DATABASE postgres TO app").await?;
    database.unprivileged_client().await?.lock("a").await?.unlock().await?;
    assert!(database.is_upgraded().await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn foreign_tables_are_never_used_or_changed() -> Result {
    let database = Database::start().await?;
    database.execute("CREATE SCHEMA lockwright").await?;
    let tables = ["ticket", "fenced", "token"];
    for table in tables {
        database
            .execute(&format!(
                "CREATE TABLE lockwright.{table} AS SELECT 'lockwright/a' AS lock"
            ))
            .await?;
        let error = database.client().await.expect_err("a name conflict").to_string();
        assert!(
            error.contains(table) && error.contains("another application"),
            "{error}"
        );
        database
            .execute(&format!(
                "ALTER TABLE lockwright.{table} RENAME TO other_{table}"
            ))
            .await?;
    }
    let client = database.client().await?;
    assert!(client.inspect("*").await?.is_empty());
    client.lock("a").await?.unlock().await?;
    for table in tables {
        let sql = format!("SELECT lock FROM lockwright.other_{table}");
        assert_eq!(database.value::<String>(&sql).await?, "lockwright/a");
    }
    Ok(())
}

/// `ON ALL FUNCTIONS`, which is enough for version 1, does not cover procedures.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn v1_grants_are_enough_for_a_role_added_after_the_upgrade() -> Result {
    let database = Database::with_v1().await?;
    database.client().await?;
    database
        .execute(
            "CREATE ROLE added LOGIN;
            ALTER ROLE added SET default_transaction_isolation = serializable;
            GRANT USAGE ON SCHEMA lockwright TO added;
            GRANT ALL ON ALL TABLES IN SCHEMA lockwright TO added;
            GRANT ALL ON ALL SEQUENCES IN SCHEMA lockwright TO added",
        )
        .await?;
    let connect = || lockwright::Client::connect(database.url_as("added"));
    assert!(connect().await.is_err_and(|error| !error.is_retryable()));

    database
        .execute("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA lockwright TO added")
        .await?;
    Ok(connect().await?.lock("a").await?.unlock().await?)
}
