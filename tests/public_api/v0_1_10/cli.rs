//! The check of replication offsets in `doctor`.

use serde_json::Value;
use support::server::Server;
use support::time::with_timeout;

use crate::v0_1_1::cli::command;
use crate::*;

/// Another check fails without `INFO`, so the exit code says nothing about this one.
#[tokio::test]
#[ignore = "needs Redis"]
async fn hidden_replication_offsets_only_cause_a_warning() -> TestResult {
    let server = Server::start();
    server.connection().ok(&["ACL", "SETUSER", "default", "-info"]);
    let output = with_timeout("doctor", command(&server, "doctor --json").output()).await?;
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout)?;
    let finding = findings.iter().find(|it| it["text"].to_string().contains("offsets"));
    assert_has_fields(
        finding.ok_or("no finding")?,
        &json!({ "status": "warning", "ok": true }),
    );
    Ok(())
}
