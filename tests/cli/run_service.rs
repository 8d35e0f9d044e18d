//! `lockwright run` as the main process of a service.

use std::process::Stdio;

use anyhow::Context;
use client_support::clients::wait_until_no_locks;
use support::time::with_timeout;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use crate::Result;
use crate::harness::{Fixture, Running};

const UNIT: &str = include_str!("../../deploy/lockwright-runner.service");

fn setting(name: &str) -> Result<&'static str> {
    let value = UNIT.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    value.with_context(|| format!("the unit does not set {name}"))
}

/// systemd expands specifiers in a unit's settings, and logs a setting that has an invalid one.
#[test]
fn unit_reads_the_url_from_a_required_file() -> Result {
    assert!(setting("EnvironmentFile")?.starts_with('/'));
    let mut settings = UNIT.lines().filter(|line| !line.starts_with('#'));
    assert_eq!(settings.find(|line| line.contains("://")), None);
    Ok(())
}

/// Starts the unit's command line, with `script` as the runner.
async fn start_unit(fixture: &Fixture, script: &str) -> Result<Running> {
    // In this mode, a stop sends SIGTERM to the main process alone. See systemd.kill(5).
    assert_eq!(setting("KillMode")?, "mixed");
    let (_, arguments) = setting("ExecStart")?.split_once(' ').context("no arguments")?;
    let (options, _) = arguments.split_once(" -- ").context("no command")?;
    let mut command = fixture.command(&format!("{options} -- {script}"));
    Running::start(command.stdin(Stdio::piped())).await
}

/// The step that a runner has started. It ends once it has read a line.
const STEP: &str = "exec 3<&0; (echo started; read line <&3; echo finished) &";

#[tokio::test]
#[ignore = "needs Redis"]
async fn stopped_runner_gets_one_signal_and_finishes_its_step() -> Result {
    let fixture = Fixture::new().await?;
    let runner = format!("trap 'echo stopping' TERM; {STEP} until wait; do :; done; echo done");
    let mut run = start_unit(&fixture, &runner).await?;
    run.signal("TERM");
    assert_eq!(run.next_line().await?, "stopping");
    assert_eq!(fixture.client.inspect("*").await?.len(), 1);

    run.child.stdin.take().expect("piped stdin").write_all(b"\n").await?;
    assert_eq!(run.next_line().await?, "finished");
    assert_eq!(run.next_line().await?, "done");
    run.wait().await?.assert_code(0);
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn step_that_outlives_its_runner_keeps_the_lock() -> Result {
    let fixture = Fixture::new().await?;
    let mut run = start_unit(&fixture, &format!("{STEP} wait")).await?;
    let mut stderr = BufReader::new(run.child.stderr.take().expect("piped stderr")).lines();
    run.signal("TERM");
    let notice = with_timeout("the notice", stderr.next_line()).await?;
    assert!(notice.is_some_and(|line| line.contains("descendants")));
    assert_eq!(fixture.client.inspect("*").await?.len(), 1);

    // `wait` would close stdin, which ends the step too.
    let _stdin = run.child.stdin.take();
    run.signal("TERM");
    run.wait().await?.assert_code(setting("SuccessExitStatus")?.parse()?);
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}
