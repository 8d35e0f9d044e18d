//! `lockwright run`.

use std::process::Stdio;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use support::time::{eventually, with_timeout};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::time::Instant;

use crate::Result;
use crate::harness::terminal::{CTRL_C, Terminal};
use crate::harness::{Fixture, LEASE, Outcome, PROGRAM, Running, closed_port};

#[tokio::test]
#[ignore = "needs Redis"]
async fn passes_through_stdio_and_exit_code() -> Result {
    let fixture = Fixture::new().await?;
    let mut child = fixture
        .command("run a -- cat; echo $LOCKWRIGHT_NAME; exit 7")
        .stdin(Stdio::piped())
        .spawn()?;
    child.stdin.take().expect("piped stdin").write_all(b"input\n").await?;
    let outcome = Outcome::of(child).await?;
    outcome.assert_code(7);
    assert_eq!(outcome.stdout, "input\na\n");
    assert_eq!(outcome.stderr, "");
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn forwards_signals() -> Result {
    let fixture = Fixture::new().await?;
    for (signal, code) in [("TERM", 143), ("INT", 130), ("HUP", 129)] {
        let run = fixture.start("run a -- echo ready; exec sleep 1000").await?;
        run.signal(signal);
        run.wait().await?.assert_code(code);
    }
    let args =
        "run a -- trap 'echo trapped; exit 3' USR1; echo ready; while :; do sleep 0.01; done";
    let mut run = fixture.start(args).await?;
    run.signal("USR1");
    assert_eq!(run.next_line().await?, "trapped");
    run.wait().await?.assert_code(3);
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn runs_when_all_forwarded_signals_are_ignored() -> Result {
    let fixture = Fixture::new().await?;
    let child = Command::new("env")
        .args(["--ignore-signal=HUP,INT,QUIT,TERM,USR1,USR2", PROGRAM])
        .args(["run", "--url", &fixture.server.url(), "a", "--", "true"])
        .kill_on_drop(true)
        .spawn()?;
    Outcome::of(child).await?.assert_code(0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn each_failure_has_its_exit_code_and_message() -> Result {
    let fixture = Fixture::new().await?;
    let guard = fixture.client.lock("a").await?;
    let held = r#"lock "a" is held by web-3"#;
    for (args, code, message) in [
        ("run a --wait 0 -- :", 124, held),
        ("run a --wait 100ms -- :", 124, held),
        ("run b -- exit 9", 9, ""),
        (
            "run b --max-hold 100ms -- sleep 1000",
            123,
            "longer than --max-hold",
        ),
        ("run b", 125, "COMMAND"),
        ("run --all-names b c --read -- :", 125, "one name"),
        ("run --all-names b true :", 125, "needs a -- between"),
        ("run b --write --read -- :", 125, "cannot be used with"),
        ("run b --wait soon -- :", 125, "expected a duration"),
        ("run b --keep 25h -- :", 125, "at most 24h"),
        ("run b --url memory:// -- :", 125, "not shared"),
    ] {
        fixture.run(args).await?.assert_error(code, message);
    }
    for (program, code) in [("/none", 127), ("/", 126)] {
        let child = fixture.command("run b --").arg(program).spawn()?;
        Outcome::of(child).await?.assert_error(code, "cannot run");
    }
    assert!(guard.is_held());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reports_an_unavailable_backend() -> Result {
    let fixture = Fixture::new().await?;
    let socket = closed_port()?;
    let url = format!("redis://{}?unavailable_after=100ms", socket.local_addr()?);
    fixture
        .run(&format!("run b --url {url} -- :"))
        .await?
        .assert_error(125, "cannot connect to the lock backend");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reports_a_slow_release() -> Result {
    let fixture = Fixture::new().await?;
    let mut command = fixture.command("run a -- echo ready; cat");
    let mut run = Running::start(command.stdin(Stdio::piped())).await?;
    fixture.server.signal("STOP");
    drop(run.child.stdin.take());

    let mut stderr = BufReader::new(run.child.stderr.take().expect("piped stderr")).lines();
    let warning = with_timeout("the warning", stderr.next_line()).await?.unwrap_or_default();
    assert!(warning.contains("stays held"), "{warning}");

    fixture.server.signal("CONT");
    run.wait().await?.assert_code(0);
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn holds_every_name_and_nested_run_reenters() -> Result {
    let fixture = Fixture::new().await?;
    let args = format!("run --all-names b a -- '{PROGRAM}' run b -- '{PROGRAM}' ls --json");
    let outcome = fixture.run(&args).await?;
    let locks: serde_json::Value = serde_json::from_str(&outcome.assert_code(0).stdout)?;
    assert_eq!(locks[0]["name"], "a");
    assert_eq!(locks[1]["name"], "b");
    assert_eq!(locks[1]["holders"].as_array().map(Vec::len), Some(2));

    let since_ms = locks[0]["holders"][0]["since"].as_i64().expect("a timestamp");
    assert!(fixture.client.lock("a").await?.token() > since_ms * 1000);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn keeps_the_lock_only_after_success() -> Result {
    let fixture = Fixture::new().await?;
    for (args, code) in [
        ("run nightly --keep 1h -- exit 1", 1),
        ("run nightly --keep 1h -- exit 0", 0),
        ("run nightly --wait 0 -- :", 124),
    ] {
        fixture.run(args).await?.assert_code(code);
    }
    fixture.run("ls nightly").await?.assert_stdout("kept").assert_stdout("59m");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn supports_any_read_and_semaphore_locks() -> Result {
    let fixture = Fixture::new().await?;
    let _one = fixture.client.lock("one").await?;
    let outcome = fixture.run("run one two --any -- echo $LOCKWRIGHT_NAME").await?;
    assert_eq!(outcome.stdout, "two\n");

    let _reader = fixture.client.rw_lock("read").read().await?;
    fixture.run("run read --read --wait 0 -- :").await?.assert_code(0);

    let _permit = fixture.client.semaphore("two", 2).lock().await?;
    fixture.run("run two --permits 2 --wait 0 -- :").await?.assert_code(0);
    Ok(())
}

/// Prints the PIDs of three processes that ignore SIGTERM: an orphan, and two without an environment.
const STUBBORN_TREE: &str = "run a -- trap '' TERM; (sleep 1000 & printf \"$! \"); \
    exec env -i sh -c 'sleep 1000 & echo $$ $!; wait'";

fn any_running(pids: &str) -> bool {
    pids.split(' ')
        .any(|pid| std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|args| !args.is_empty()))
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn watchdog_kills_the_process_tree_if_run_is_killed_or_stopped() -> Result {
    for signal in ["KILL", "STOP"] {
        let fixture = Fixture::new().await?;
        let run = fixture.start(STUBBORN_TREE).await?;
        assert!(any_running(&run.line));
        run.signal(signal);
        let next = with_timeout("the lock", fixture.client.lock("a").lock()).await?;
        assert!(
            !any_running(&run.line),
            "{signal}: the command outlived its lock"
        );
        next.unlock().await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn kills_the_process_tree_before_an_unrenewed_lease_expires() -> Result {
    let fixture = Fixture::new().await?;
    let run = fixture.start(STUBBORN_TREE).await?;
    fixture.server.signal("STOP");
    let stopped_at = Instant::now();
    eventually("the command to be killed", || !any_running(&run.line)).await;
    assert!(stopped_at.elapsed() < LEASE, "{:?}", stopped_at.elapsed());
    fixture.server.signal("CONT");
    run.wait().await?.assert_error(123, "about to be lost");
    Ok(())
}

const FIRST_IN_QUEUE: &str = r#"0 ahead in the queue for "a""#;

#[tokio::test]
#[ignore = "needs Redis"]
async fn ctrl_c_while_waiting_leaves_the_queue() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").await?;
    let mut terminal = Terminal::start(&fixture, "exit")?;
    terminal.wait_for(FIRST_IN_QUEUE).await?;
    terminal.press(CTRL_C).await?;
    terminal.wait_for("code 130").await?;
    wait_for_waiters(&fixture.client, "a", 0).await;
    Ok(())
}

/// The terminal signals the whole process group, so forwarding would deliver SIGINT twice.
#[tokio::test]
#[ignore = "needs Redis"]
async fn ctrl_c_reaches_the_command_once() -> Result {
    let fixture = Fixture::new().await?;
    let guard = fixture.client.lock("a").await?;
    let script = "trap 'n=$((n + 1)); echo signal $n' INT; sleep 0.1; echo ready; \
        until [ $n ]; do sleep 0.1; done; sleep 0.3; exit 5";
    let mut terminal = Terminal::start(&fixture, script)?;
    terminal.wait_for(FIRST_IN_QUEUE).await?;
    guard.unlock().await?;
    terminal.wait_for("ready").await?;
    terminal.press(CTRL_C).await?;
    terminal.wait_for("code 5").await?;
    let screen = &terminal.screen;
    assert!(
        screen.contains("signal 1") && !screen.contains("signal 2"),
        "{screen:?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ctrl_c_releases_the_lock() -> Result {
    let fixture = Fixture::new().await?;
    for _ in 0..10 {
        let mut terminal = Terminal::start(&fixture, "echo ready; exec sleep 1000")?;
        terminal.wait_for("ready").await?;
        assert!(
            !terminal.screen.contains('\x1b'),
            "an uncontended run must not clear the line: {:?}",
            terminal.screen
        );
        terminal.press(CTRL_C).await?;
        terminal.wait_for("code 130").await?;
        let guard = fixture.client.lock("a").try_lock().await?;
        guard.expect("the lock was released").unlock().await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ctrl_c_during_startup_is_not_lost() -> Result {
    let fixture = Fixture::new().await?;
    for _ in 0..20 {
        let mut terminal = Terminal::start(&fixture, "exec sleep 1000")?;
        let is_free =
            async || fixture.client.inspect("a").await.is_ok_and(|locks| locks.is_empty());
        with_timeout("the lock to be acquired", async {
            while is_free().await {}
        })
        .await;
        terminal.press(CTRL_C).await?;
        terminal.wait_for("code 130").await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn loss_ends_the_grace_period() -> Result {
    let fixture = Fixture::new().await?;
    let script = "trap 'echo terminating' TERM; echo started; while :; do sleep 0.1; done";
    let mut command = fixture.command(&format!("run a --max-hold 2s -- {script}"));
    // The grace period would outlast the test's timeout.
    command.env("LOCKWRIGHT_URL", fixture.server.url() + "?lease=10m");
    let mut running = Running::start(&mut command).await?;
    assert_eq!(running.next_line().await?, "terminating");
    let seen = fixture.client.inspect("a").await?;
    fixture.client.force_release(&seen[0]).await?;
    running.wait().await?.assert_error(123, "--max-hold");
    Ok(())
}

/// Without the limit, the exit would take the hour of `unavailable_after`.
#[tokio::test]
#[ignore = "needs Redis"]
async fn sigterm_during_an_outage_does_not_wait_for_the_backend() -> Result {
    let fixture = Fixture::new().await?;
    let url = fixture.server.url() + "?lease=1h&unavailable_after=1h";
    let run = fixture
        .start(&format!("run --url {url} a -- echo ready; exec sleep 1000"))
        .await?;
    fixture.server.signal("STOP");
    run.signal("TERM");
    run.wait().await?.assert_code(143);
    Ok(())
}
