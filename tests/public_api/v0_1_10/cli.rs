//! The check of replication offsets in `doctor`.

use serde_json::Value;

use crate::support::server::Server;
use crate::v0_1_1::cli::{command, stdout_of};
use crate::*;

/// An ACL without `INFO` remains sufficient, so `doctor` must still succeed.
#[tokio::test]
#[ignore = "needs Redis"]
async fn hidden_replication_offsets_only_cause_a_warning() -> TestResult {
    let server = Server::start();
    server.connection().ok(&["ACL", "SETUSER", "default", "-info"]);
    let findings = stdout_of(&mut command(&server, "doctor --json")).await?;
    let findings: Vec<Value> = serde_json::from_str(&findings)?;
    let finding = findings.iter().find(|it| it["text"].to_string().contains("offsets"));
    assert_has_fields(
        finding.ok_or("no finding")?,
        &json!({ "status": "warning", "ok": true }),
    );
    Ok(())
}
