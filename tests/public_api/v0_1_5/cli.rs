//! The warning for `LOCKWRIGHT_NAMESPACE`.

use serde_json::Value;
use support::server::Server;

use crate::v0_1_1::cli::{command, stdout_of};
use crate::*;

const VARIABLE: &str = "LOCKWRIGHT_NAMESPACE";

/// Obeying it would move the locks of the scripts that already set it.
#[tokio::test]
#[ignore = "needs Redis"]
async fn namespace_variable_only_causes_a_warning() -> TestResult {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let _guard = client.lock("held").await?;
    for (args, code) in [("run -n held -- true", 124), ("run free -- true", 0)] {
        let mut run = command(&server, args);
        let output = run.env(VARIABLE, "shop").output().await?;
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8(output.stderr)?.contains(VARIABLE));
    }

    let findings = stdout_of(command(&server, "doctor --json").env(VARIABLE, "shop")).await?;
    let findings: Vec<Value> = serde_json::from_str(&findings)?;
    let finding = findings.iter().find(|it| it["text"].to_string().contains(VARIABLE));
    assert_has_fields(
        finding.ok_or("no finding")?,
        &json!({ "status": "warning", "ok": true }),
    );
    Ok(())
}
