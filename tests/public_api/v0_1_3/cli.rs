//! The new flags of `run` and `reset-slot`, and the new spellings of `--slot`.

use serde_json::Value;
use support::server::Server;

use crate::v0_1_1::cli::{command, stdout_of};
use crate::*;

#[tokio::test]
#[ignore = "needs Redis"]
async fn commands_keep_their_flags_and_exit_codes() -> TestResult {
    let server = Server::start();
    for (args, code) in [
        ("run report --slot 2020-01-02 --skip-exit-code 75 true", 0),
        ("run report --slot 2020-01-02 --skip-exit-code 75 true", 75),
        ("slots", 0),
        ("reset-slot report --delete --yes", 0),
        ("slots", 1),
        ("run --signal-command-only service true", 0),
        ("run /run/a.lock env -- true", 125),
        ("run /run/a.lock /bin/sh -- true", 125),
    ] {
        let output = command(&server, args).output().await?;
        assert_eq!(output.status.code(), Some(code), "{args}: {output:?}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn slot_keeps_its_spellings() -> TestResult {
    let server = Server::start();
    for (spelling, time) in [
        ("2020_03_01", "2020-03-01T00:00:00Z"),
        ("2020/03/01/03", "2020-03-01T03:00:00Z"),
        ("2020_03_01_04_00_00", "2020-03-01T04:00:00Z"),
        ("2020-03-01 06:00:00 +0100 CET", "2020-03-01T05:00:00Z"),
        ("2020-03-01T07+01:00 Europe/Berlin", "2020-03-01T06:00:00Z"),
    ] {
        stdout_of(command(&server, "run report --slot").args([spelling, "true"])).await?;
        let slots = stdout_of(&mut command(&server, "slots --json")).await?;
        assert_eq!(serde_json::from_str::<Value>(&slots)?[0]["time"], time);
    }
    Ok(())
}
