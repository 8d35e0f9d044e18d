//! `lockwright doctor` reports settings and privileges that put locks at risk.

use std::time::Duration;

use support::service::Service;
use support::time::{with_timeout, within};
use tokio::process::Command;

use super::database::Database;
use crate::Result;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn doctor_reports_unsafe_settings_to_an_unprivileged_role() -> Result {
    let database = Database::with_v1().await?;
    let assert_report = async |code, findings: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_lockwright"))
            .args(["doctor", "--url", &database.url_as("app")])
            .output()
            .await?;
        let report = String::from_utf8(output.stdout)?;
        assert_eq!(output.status.code(), Some(code), "{report}");
        for finding in findings {
            assert!(report.contains(finding), "{finding:?} is not in {report}");
        }
        anyhow::Ok(())
    };
    database.client().await?;
    database.execute("REVOKE UPDATE ON SEQUENCE lockwright.token FROM app").await?;
    assert_report(
        0,
        &[
            "fsync is off",
            "tokens can fall",
            "no standby",
            "directly, without TLS",
        ],
    )
    .await?;

    let _standby = Service::postgres_standby(database.server.port());
    with_timeout("replication", async {
        while database.connections("walreceiver").await? == 0 {
            tokio::time::sleep(20 * crate::MILLI).await;
        }
        anyhow::Ok(())
    })
    .await?;
    database.execute("ALTER TABLE lockwright.ticket SET UNLOGGED; REVOKE INSERT ON lockwright.fenced FROM app").await?;
    assert_report(
        1,
        &[
            "schema version 2",
            "asynchronous",
            "unlogged lockwright.ticket",
            "INSERT on lockwright.fenced",
        ],
    )
    .await
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn doctor_recognizes_a_pooler_and_passes() -> Result {
    let server = Service::postgres();
    let pool = Service::pgbouncer(&server);
    // A busy machine can make any run's handoffs slow, so one run without a warning is enough.
    within(Duration::from_secs(120), async {
        loop {
            let output = Command::new(env!("CARGO_BIN_EXE_lockwright"))
                .args(["doctor", "--url", &pool.url()])
                .output()
                .await?;
            let report = String::from_utf8(output.stdout)?;
            println!("{report}");
            assert_eq!(output.status.code(), Some(0));
            for finding in [
                "connected through a pooler",
                "one statement at a time",
                "latency",
            ] {
                assert!(report.contains(finding), "{finding:?} is missing");
            }
            if !report.contains("WARN  latency") {
                return Ok(());
            }
        }
    })
    .await
}
