//! Installation, upgrades, privileges and other applications' data.

use futures_util::future::try_join_all;

use super::database::{ALL_PERMITS, Database, session};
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

/// Upgrades while clients that run on version 1 have a hold, a fenced transaction and waiters.
async fn assert_upgrade_preserves_locks(upgrade: impl AsyncFnOnce(&Database) -> Result) -> Result {
    let database = Database::with_v1().await?;
    let tickets = ["old:1", "old:2", "old:3", "old:4"];
    for ticket in tickets {
        // The lease outlasts a slow upgrade.
        let acquire = format!(
            "SELECT lockwright.lock_v1(
                'acquire', 'lockwright/a', '{ticket}', {ALL_PERMITS}, {ALL_PERMITS}, 600000, '{ticket}', 600000)"
        );
        database.execute(&acquire).await?;
    }
    database
        .execute("UPDATE lockwright.ticket SET since = since - interval '1 hour'")
        .await?;
    let holder = "SELECT ticket FROM lockwright.ticket WHERE token IS NOT NULL";
    let token = "SELECT max(token) FROM lockwright.ticket";
    let transaction = session(&database.server).await?;
    transaction.batch_execute("BEGIN; SELECT lockwright.fence_v1('old:1')").await?;

    assert!(!database.is_upgraded().await?);
    upgrade(&database).await?;
    assert!(database.is_upgraded().await?);

    transaction.batch_execute("COMMIT").await?;
    let client = database.unprivileged_client().await?;
    assert!(client.lock("a").try_lock().await?.is_none());
    let mut previous = 0;
    for ticket in tickets {
        assert_eq!(database.value::<String>(holder).await?, ticket);
        let token = database.value(token).await?;
        assert!(token > previous);
        previous = token;
        database.call_v1("release", ticket).await?;
    }
    assert!(client.lock("a").await?.token() > previous);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn role_that_cannot_upgrade_v1_is_told_the_remedy() -> Result {
    let database = Database::with_v1().await?;
    let error = database.unprivileged_client().await.expect_err("version 1").to_string();
    assert!(
        error.contains("version 1") && error.contains("sql/upgrade.v2.sql"),
        "{error}"
    );
    assert!(!database.is_upgraded().await?);

    database.client().await?;
    Ok(database.unprivileged_client().await?.lock("a").await?.unlock().await?)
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn dropped_schema_or_tables_are_explained_and_not_reinstalled() -> Result {
    let database = Database::start().await?;
    let remedy = "DROP SCHEMA IF EXISTS lockwright CASCADE";
    for damage in [
        remedy,
        "DROP TABLE lockwright.ticket, lockwright.fenced CASCADE",
    ] {
        let client = database.client().await?;
        client.lock("a").await?.unlock().await?;
        database.execute(damage).await?;
        let errors = [
            client.lock("a").await.unwrap_err(),
            client.inspect("*").await.unwrap_err(),
            client.fenced("a").set(1, "").await.unwrap_err(),
        ];
        let mut errors = Vec::from(errors.map(|error| error.to_string()));
        if damage != remedy {
            errors.push(database.client().await.unwrap_err().to_string());
        }
        for error in errors {
            assert!(
                error.contains("was dropped") && error.contains(remedy),
                "{error}"
            );
        }
        let is_absent = "SELECT to_regclass('lockwright.ticket') IS NULL";
        assert!(database.value::<bool>(is_absent).await?);

        client.close().await;
        database.execute(remedy).await?;
    }
    Ok(database.client().await?.lock("a").await?.unlock().await?)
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
