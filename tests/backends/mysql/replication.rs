//! Writes that must reach a replica, and `doctor`'s replication checks. Failovers are in `tests/chaos`.

use lockwright::Client;

use crate::Result;
use crate::support::mysql::{Admin, for_server};
use crate::support::service::Service;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_are_replicated_and_settings_are_checked() -> Result {
    let mut server = Service::mysql();
    Admin::connect(&server)
        .await
        .write_configuration(for_server(
            "log_bin=binlog",
            "plugin_load=semisync_source.so",
        ))
        .await;
    server.restart();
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
        let log: mysql_async::Row = admin
            .get(for_server("SHOW MASTER STATUS", "SHOW BINARY LOG STATUS"))
            .await;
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
    let prefix = for_server("rpl_semi_sync_master", "rpl_semi_sync_source");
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
