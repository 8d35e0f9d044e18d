//! Installation, foreign objects, cleanup and server settings.

use std::time::UNIX_EPOCH;

use futures_util::future::try_join_all;
use lockwright::{Client, LockError};
use support::mysql::{Admin, for_server};
use support::service::Service;

use super::{assert_locks_work, assert_refused, url};
use crate::{MILLI, Result};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn is_installed_and_maintained() -> Result {
    let server = Service::mysql();
    let mut admin = Admin::connect(&server).await;
    concurrent_clients_install_and_repair(&server, &mut admin).await?;
    unused_rows_are_swept(&server, &mut admin).await?;
    tokens_rise_after_data_loss(&server, &mut admin).await?;
    tokens_rise_while_the_clock_is_behind(&server, &mut admin).await?;
    administrator_installs_for_a_limited_user(&server, &mut admin).await?;
    #[cfg(feature = "cli")]
    doctor_reports_settings_and_permissions(&server, &mut admin).await?;
    foreign_objects_are_refused(&server, &mut admin).await;
    server_defaults_do_not_matter(&server, &mut admin).await
}

async fn concurrent_clients_install_and_repair(server: &Service, admin: &mut Admin) -> Result {
    let clients = try_join_all((0..6).map(async |_| Client::connect(server.url()).await)).await?;
    // A dump omits procedures by default.
    admin.execute("DROP PROCEDURE lockwright_acquire_v1").await;
    clients[0].lock("a").await?.unlock().await?;
    assert_locks_work(&server.url()).await
}

async fn unused_rows_are_swept(server: &Service, admin: &mut Admin) -> Result {
    let client = Client::connect(server.url()).await?;
    let held = client.lock("held").await?;
    client.semaphore("resized", 2).resize(3).await?;
    let keep = async |index| {
        anyhow::Ok(client.lock(format!("once {index}")).await?.keep_for(1000 * MILLI).await?)
    };
    try_join_all((0..250).map(keep)).await?;
    admin.wait_until("COUNT(*) = 1 FROM lockwright_holds").await;

    admin
        .execute(
            "UPDATE lockwright_locks SET token = token - 3600000000;
        UPDATE lockwright_events SET created_at = created_at - 3600000000;
        UPDATE lockwright_clients SET expires_at = expires_at - 3600000000",
        )
        .await;
    // A client sweeps when it connects, in every namespace.
    let _other = Client::connect(server.url()).namespace("other").await?;
    admin
        .wait_until("COUNT(*) = 2 FROM lockwright_locks WHERE lock_name LIKE 'lockwright/%'")
        .await;
    admin.wait_until("COUNT(*) = 0 FROM lockwright_events").await;
    admin.wait_until("COUNT(*) = 0 FROM lockwright_clients").await;
    assert_eq!(client.semaphore("resized", 2).available_permits().await?, 3);
    Ok(held.unlock().await?)
}

async fn tokens_rise_after_data_loss(server: &Service, admin: &mut Admin) -> Result {
    for loss in [
        "DELETE FROM lockwright_holds",
        "DELETE FROM lockwright_holds; UPDATE lockwright_locks SET token = 1",
        "DROP DATABASE app; CREATE DATABASE app; USE app",
    ] {
        let lost = Client::connect(server.url()).await?.lock("a").await?;
        admin.execute(loss).await;
        let guard = Client::connect(server.url()).await?.lock("a").await?;
        assert!(guard.token() > lost.token(), "{loss}");
        guard.unlock().await?;
    }
    Ok(())
}

async fn tokens_rise_while_the_clock_is_behind(server: &Service, admin: &mut Admin) -> Result {
    let mut previous = 4_000_000_000_000_000;
    admin.execute(&format!("INSERT INTO lockwright_locks (lock_name, token) VALUES ('lockwright/ahead', {previous})")).await;
    for names in [&["ahead"][..], &["ahead", "other"], &["ahead"]] {
        // Connecting also sweeps.
        let guard = Client::connect(server.url()).await?.lock_all(names.iter().copied()).await?;
        assert!(guard.token() > previous, "{names:?}");
        previous = guard.token();
        guard.unlock().await?;
    }
    Ok(())
}

async fn administrator_installs_for_a_limited_user(server: &Service, admin: &mut Admin) -> Result {
    admin
        .execute(
            "CREATE DATABASE managed; CREATE USER limited; USE managed;
        GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON managed.* TO limited",
        )
        .await;
    let url = url(server, "limited", "managed");
    assert_refused(&url, "sql/mysql/tables.v1.sql").await;
    let install = format!(
        "cat sql/mysql/tables.v1.sql sql/mysql/procedures/*.v1.sql | \
         mariadb --no-defaults --skip-ssl -h 127.0.0.1 -P {} -u root managed",
        server.port()
    );
    let output = std::process::Command::new("sh").args(["-c", &install]).output()?;
    assert!(output.status.success(), "{output:?}");
    assert_locks_work(&url).await
}

#[cfg(feature = "cli")]
async fn doctor_reports_settings_and_permissions(server: &Service, admin: &mut Admin) -> Result {
    let doctor = |expect_success: bool, expected: &str| {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_lockwright"))
            .args(["doctor", "--url", &url(server, "limited", "managed")])
            .output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        assert!(
            output.status.success() == expect_success && text.contains(expected),
            "{text}"
        );
        anyhow::Ok(())
    };
    admin
        .execute("SET GLOBAL innodb_flush_log_at_trx_commit = 1, GLOBAL sync_binlog = 1")
        .await;
    doctor(true, "commits are flushed to disk")?;
    // MySQL generates a certificate when it is installed.
    doctor(
        true,
        if cfg!(feature = "tls") {
            for_server("without TLS", "the server was not verified")
        } else {
            "without TLS"
        },
    )?;
    admin.execute("SET GLOBAL innodb_flush_log_at_trx_commit = 2").await;
    doctor(true, "innodb_flush_log_at_trx_commit is 2")?;
    admin.execute("REVOKE DELETE ON managed.* FROM limited").await;
    doctor(false, "DELETE command denied")
}

async fn foreign_objects_are_refused(server: &Service, admin: &mut Admin) {
    for definition in [
        "CREATE TABLE lockwright_holds (id INT)",
        "CREATE TABLE lockwright_locks (id INT) ENGINE = MyISAM COMMENT 'lockwright v1'",
        "CREATE VIEW lockwright_fenced AS SELECT 1",
        "CREATE PROCEDURE lockwright_run_v1() SELECT 'granted 1 0'",
    ] {
        admin
            .execute(&format!("CREATE DATABASE shared; USE shared; {definition}"))
            .await;
        assert_refused(&url(server, "root", "shared"), "not created by lockwright").await;
        let objects: u32 = admin.get(
            "SELECT (SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'shared')
                + (SELECT COUNT(*) FROM information_schema.routines WHERE routine_schema = 'shared')",
        ).await;
        assert_eq!(objects, 1, "{definition}");
        admin.execute("DROP DATABASE shared").await;
    }
}

async fn server_defaults_do_not_matter(server: &Service, admin: &mut Admin) -> Result {
    let modes = for_server(
        "ORACLE,EMPTY_STRING_IS_NULL,SIMULTANEOUS_ASSIGNMENT",
        "ANSI,TRADITIONAL",
    );
    for (isolation, charset, zone) in [
        ("SERIALIZABLE", "utf16", "-11:00"),
        ("READ UNCOMMITTED", "gbk", "+13:00"),
    ] {
        admin
            .execute(&format!(
                "CREATE DATABASE {charset} CHARACTER SET {charset};
            SET GLOBAL TRANSACTION ISOLATION LEVEL {isolation};
            SET GLOBAL sql_mode = '{modes},NO_BACKSLASH_ESCAPES', GLOBAL time_zone = '{zone}',
                GLOBAL autocommit = 0, GLOBAL completion_type = 'RELEASE',
                GLOBAL character_set_server = {charset}, GLOBAL default_storage_engine = MyISAM,
                GLOBAL sql_safe_updates = 1, GLOBAL sql_select_limit = 1,
                GLOBAL max_allowed_packet = 1048576"
            ))
            .await;
        let url = url(server, "root", charset);
        assert_locks_work(&url).await?;

        let (client, other) = (Client::connect(&url).await?, Client::connect(&url).await?);
        let now = || UNIX_EPOCH.elapsed().map(|time| time.as_micros() as i64);
        let before = now()?;
        let guard = client.lock("a").await?;
        assert!((before..=now()?).contains(&guard.token()));
        let fenced = client.fenced("a");
        for value in ["", "ü'\\\0😀", &"x".repeat(500_000)] {
            fenced.set(guard.token(), value).await?;
            assert_eq!(other.fenced("a").peek().await?.as_deref(), Some(value));
        }
        let result = fenced.set(guard.token(), &"x".repeat(600_000)).await;
        assert!(
            matches!(&result, Err(LockError::Refused(message)) if message.contains("max_allowed_packet")),
            "{result:?}"
        );
    }
    Ok(())
}
