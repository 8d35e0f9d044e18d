//! The dashboard's key `pattern`, and the new warnings of `run` and `doctor`.

use serde_json::Value;
use support::sentinel::Sentinel;
use support::server::Server;
use support::time::with_timeout;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::load;
use crate::v0_1_1::cli::{command, get, stdout_of};
use crate::*;

/// Polls the dashboard until its scan has found the caches.
async fn groups(address: &str) -> TestResult<Vec<Value>> {
    loop {
        match get(address, "/overview").await?["groups"].take() {
            Value::Array(groups) if !groups.is_empty() => return Ok(groups),
            _ => sleep(SHORT).await,
        }
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn caches_keep_their_patterns() -> TestResult {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let (cache, cached) = (
        client.cache("users", 1),
        client.rw_lock("settings").cached(),
    );
    cache.get("ann", load(1)).await?;
    cached.get(load(1)).await?;

    let mut dashboard = command(&server, "dashboard --listen 127.0.0.1:0").spawn()?;
    let mut lines = BufReader::new(dashboard.stdout.take().ok_or("no stdout")?).lines();
    let line = with_timeout("the dashboard's URL", lines.next_line()).await?;
    let address = line.as_deref().and_then(|line| line.split('/').nth(2));
    let groups = with_timeout("a scan", groups(address.ok_or("no URL")?)).await?;
    let listing = stdout_of(&mut command(&server, "ls")).await?;
    for (name, pattern) in [("users", "users:*"), ("settings", "settings")] {
        let group = groups.iter().find(|group| group["name"] == name).ok_or(name)?;
        assert_has_fields(group, &json!({ "pattern": pattern }));
        assert!(
            listing.split_whitespace().any(|word| word == pattern),
            "{listing}"
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn run_only_warns_of_a_name_that_is_an_ordinary_program() -> TestResult {
    let server = Server::start();
    let output = command(&server, "run db.lock test -- echo ran").output().await?;
    assert!(output.status.success(), "{output:?}");
    assert_eq!(output.stdout, b"ran\n");
    assert!(!output.stderr.is_empty());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn doctor_only_warns_of_a_refusing_or_single_sentinel() -> TestResult {
    let server = Server::start();
    let primary = format!("127.0.0.1 {}", server.port());
    let sentinels = ["", "requirepass rose"].map(|settings| Sentinel::start(&primary, settings));
    let [working, refusing] = sentinels.each_ref().map(|it| format!("127.0.0.1:{}", it.port()));
    for (hosts, subject) in [
        (working.clone(), "URL"),
        (format!("{working},{refusing}"), &refusing),
    ] {
        let args = format!("doctor --json --url redis-sentinel://{hosts}/main");
        let findings = stdout_of(&mut command(&server, &args)).await?;
        let findings: Vec<Value> = serde_json::from_str(&findings)?;
        let is_expected = |it: &Value| {
            it["status"] == "warning"
                && it["ok"] == true
                && it["text"].to_string().contains(subject)
        };
        assert!(findings.iter().any(is_expected), "{findings:?}");
    }
    Ok(())
}
