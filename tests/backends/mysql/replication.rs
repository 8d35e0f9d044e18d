//! Writes that must reach a replica, and `doctor`'s replication checks. Failovers are in `tests/chaos`.

use lockwright::Client;
use support::mysql::{Admin, for_server};
use support::proxy::Proxy;
use support::service::Service;
use support::time::{eventually, with_timeout};
use tokio::time::sleep;

use crate::{MILLI, Result};

fn semisync_prefix() -> &'static str {
    for_server("rpl_semi_sync_master", "rpl_semi_sync_source")
}

async fn start_with_binary_log() -> Service {
    let mut server = Service::mysql();
    Admin::connect(&server)
        .await
        .write_configuration(for_server(
            "log_bin=binlog",
            "plugin_load=semisync_source.so",
        ))
        .await;
    server.restart();
    server
}

/// On MariaDB, one session waits for the replica on behalf of its whole commit group. Interrupting
/// it would acknowledge the grants of the other sessions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn no_grant_is_acknowledged_without_a_replica() -> Result {
    const CLIENTS: usize = 8;
    let server = start_with_binary_log().await;
    let mut admin = Admin::connect(&server).await;
    let prefix = semisync_prefix();
    for statement_timeout in ["0", "0.5"] {
        let setting = format!("SET GLOBAL max_statement_time = {statement_timeout}");
        admin.execute(for_server(&setting, "DO 0")).await;
        let proxy = Proxy::to(server.port());
        let url = server.url_at(proxy.port()) + "?lease=6s&unavailable_after=60s";
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(Client::connect(&url).await?);
        }
        admin
            .execute(&format!(
                "SET GLOBAL {prefix}_wait_point = AFTER_SYNC, GLOBAL {prefix}_timeout = 4294967295,
                    GLOBAL {prefix}_enabled = ON"
            ))
            .await;
        let mut acquires = Vec::new();
        for (index, client) in clients.iter().enumerate() {
            acquires.push(tokio::spawn(client.lock(index.to_string()).lock()));
            // A group's leader then times out while its followers are still connected.
            sleep(150 * MILLI).await;
        }
        eventually("repeated reconnects", || proxy.connections() > 3 * CLIENTS).await;
        assert!(
            !acquires.iter().any(|acquire| acquire.is_finished()),
            "granted without a replica, with max_statement_time = {statement_timeout}"
        );

        admin.execute(&format!("SET GLOBAL {prefix}_enabled = OFF")).await;
        for acquire in acquires {
            with_timeout("the lock", acquire).await??.unlock().await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn retries_are_replicated_and_settings_are_checked() -> Result {
    let server = start_with_binary_log().await;
    let mut admin = Admin::connect(&server).await;
    repeated_resize_is_logged(&server, &mut admin).await?;
    #[cfg(feature = "cli")]
    doctor_reports_unsafe_replication(&server, &mut admin).await?;
    Ok(())
}

/// A commit that logs nothing does not wait for a replica, which may lack the first attempt.
async fn repeated_resize_is_logged(server: &Service, admin: &mut Admin) -> Result {
    let client = Client::connect(server.url()).await?;
    let mut log_size = async || {
        let log: mysql_async::Row =
            admin.get(for_server("SHOW MASTER STATUS", "SHOW BINARY LOG STATUS")).await;
        log.get::<u64, _>("Position").expect("a log position")
    };
    for attempt in 1..=2 {
        let before = log_size().await;
        client.semaphore("a", 2).resize(3).await?;
        assert!(log_size().await > before, "attempt {attempt}");
    }
    client.close().await;
    Ok(())
}

#[cfg(feature = "cli")]
async fn doctor_reports_unsafe_replication(server: &Service, admin: &mut Admin) -> Result {
    let prefix = semisync_prefix();
    admin
        .execute(&format!(
            "SET GLOBAL sync_binlog = 0, GLOBAL {prefix}_enabled = OFF"
        ))
        .await;
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_lockwright"))
        .args(["doctor", "--url", &server.url()])
        .output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    for warning in [
        "sync_binlog is 0",
        "semisynchronous replication is not active",
    ] {
        assert!(text.contains(warning), "{text}");
    }
    Ok(())
}
