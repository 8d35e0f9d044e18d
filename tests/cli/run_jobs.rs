//! `lockwright run` as a job runner: fair queues, labels and schedule slots.

use client_support::clients::{wait_for_waiters, wait_until_no_locks};

use crate::Result;
use crate::harness::{Fixture, Outcome, PROGRAM};

#[tokio::test]
#[ignore = "needs Redis"]
async fn every_kind_of_lock_can_be_fair() -> Result {
    let fixture = Fixture::new().await?;
    let client = &fixture.client;
    for kind in [
        "a",
        "a b --all-names",
        "a --any",
        "a --read",
        "a --write",
        "a --permits 2",
    ] {
        let guard = client.lock("a").await?;
        let command = format!("run {kind} --fair -- echo ran");
        let run = fixture.command(&command).spawn()?;
        wait_for_waiters(client, "a", 1).await;
        let ticket = &client.inspect("a").await?[0].waiters[0].ticket;
        assert!(ticket.contains(":0"), "{kind}: {ticket} is not fair");
        guard.unlock().await?;
        Outcome::of(run).await?.assert_code(0).assert_stdout("ran");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn busy_message_shows_the_label_as_text() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").label("job 7\x1b[2J").await?;
    let busy = fixture.run("run a -n -- :").await?;
    busy.assert_error(124, r"is held by web-3 (job 7\u{1b}[2J)");

    let running = "run b --label backup -- echo ready; exec sleep 1000";
    let _running = fixture.start(running).await?;
    let busy = fixture.run("run b -n -- :").await?;
    busy.assert_error(124, " (backup)");
    let too_long = format!("run c --label {} -- {PROGRAM} ls c", "x".repeat(41));
    let listing = fixture.run(&too_long).await?;
    listing.assert_code(0).assert_stdout(&format!("{:?}", "x".repeat(40)));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn command_succeeds_once_per_slot() -> Result {
    let fixture = Fixture::new().await?;
    for (args, code, runs) in [
        // The first period began in 1970.
        ("--every 36500d -- echo ran", 0, true),
        ("--every 36500d -- echo ran", 0, false),
        ("--slot 2001-09-09 -- echo ran; exit 3", 3, true),
        ("--slot 2001-09-09 -- echo ran", 0, true),
        ("--slot 2001-09-09T00:00:00Z -- echo ran", 0, false),
        ("--slot 2001-09-09T01:46:40Z -- echo ran", 0, true),
        ("--slot 1000000000 -- echo ran", 0, false),
        ("--slot 2001-09-08 -- echo ran", 0, false),
        ("--every 1h -- echo ran", 0, true),
    ] {
        let outcome = fixture.run(&format!("run a {args}")).await?;
        outcome.assert_code(code);
        assert_eq!(outcome.stdout == "ran\n", runs, "{args}");
        assert_eq!(outcome.stderr.contains("skipped"), !runs, "{args}");
    }
    let quiet = fixture.run("run a -q --slot 0 -- echo ran").await?;
    assert_eq!((&*quiet.assert_code(0).stdout, &*quiet.stderr), ("", ""));
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn waiting_host_takes_over_a_failed_slot() -> Result {
    let fixture = Fixture::new().await?;
    let first = "run a --slot 60 -- echo ready; exec sleep 1000";
    let first = fixture.start(first).await?;
    let host = || fixture.command("run a --slot 60 -- echo ran").spawn();
    let (second, third) = (host()?, host()?);
    wait_for_waiters(&fixture.client, "a", 2).await;
    first.signal("TERM");
    let (second, third) = (Outcome::of(second).await?, Outcome::of(third).await?);
    let output = [&second, &third].map(|host| &*host.assert_code(0).stdout);
    assert_eq!(output.concat(), "ran\n");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn unusable_slot_is_refused_before_the_command() -> Result {
    let fixture = Fixture::new().await?;
    let redisson = format!(
        "--slot 1 --url redisson://127.0.0.1:{}",
        fixture.server.port()
    );
    for (args, message) in [
        ("--slot tomorrow", "expected Unix seconds"),
        ("--slot 1800000000000", "expected Unix seconds"),
        ("--every 1month", "vary in length"),
        ("--every 0", "at least 1ms"),
        ("--every 1h --slot 1", "cannot be used with"),
        ("--slot 1 --read", "exclusive lock on one name"),
        ("--slot 1 b --all-names", "exclusive lock on one name"),
        (&redisson, "does not support fenced values"),
    ] {
        let outcome = fixture.run(&format!("run a {args} -- echo ran")).await?;
        outcome.assert_error(125, message);
        assert_eq!(outcome.stdout, "");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn slot_is_refused_under_a_shared_owner() -> Result {
    let fixture = Fixture::new().await?;
    let nested = |name| format!("run a -- {PROGRAM} run {name} --slot 1 -- echo ran");
    let reentry = fixture.run(&nested("a")).await?;
    reentry.assert_error(125, "no other process can enter");
    let other_name = fixture.run(&nested("b")).await?;
    other_name.assert_code(0).assert_stdout("ran");

    let mut command = fixture.command("run c --slot 1 -- echo ran");
    let chosen = Outcome::of(command.env("LOCKWRIGHT_OWNER", "fleet").spawn()?).await?;
    chosen.assert_error(125, "no other process can enter");
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn pause_is_visible() -> Result {
    let fixture = Fixture::new().await?;
    fixture.client.semaphore("pool:a", 4).resize(0).await?;
    let listing = fixture.run("ls").await?;
    listing.assert_code(0).assert_stdout("paused");
    let busy = fixture.run("run pool:a --permits 4 -n -- :").await?;
    busy.assert_error(124, "is paused");
    Ok(())
}

/// Waits in short steps, because a shell runs a trap only between two commands.
const STOPS_WITH_ZERO: &str =
    "trap 'exit 0' HUP INT TERM USR1; echo ready; while :; do sleep 0.1; done";

#[tokio::test]
#[ignore = "needs Redis"]
async fn interrupted_command_is_not_completed_by_exiting_with_zero() -> Result {
    let fixture = Fixture::new().await?;
    for (options, signal, code) in [
        ("a --every 36500d", "TERM", 143),
        ("b --slot 2020-03-01", "INT", 130),
        ("c --keep 1h", "HUP", 129),
        // The exit code decides.
        ("d --every 36500d --signal-command-only", "TERM", 0),
        ("e --every 36500d", "USR1", 0),
    ] {
        let first = fixture.start(&format!("run {options} -- {STOPS_WITH_ZERO}")).await?;
        first.signal(signal);
        first.wait().await?.assert_code(code);
        let second = fixture.run(&format!("run -n {options} -- echo ran")).await?;
        assert_eq!(
            second.assert_code(0).stdout == "ran\n",
            code != 0,
            "{options}"
        );
    }
    Ok(())
}

/// On a busy host, a signal to the whole group can end the command before `run` is next scheduled.
#[tokio::test]
#[ignore = "needs Redis"]
async fn signal_that_arrives_with_the_commands_exit_interrupts_it() -> Result {
    let fixture = Fixture::new().await?;
    let run = "run a --every 36500d --";
    // SIGUSR1 must not hide the other signal.
    let first = fixture
        .run(&format!(
            "{run} trap '' USR1 TERM; kill -USR1 $PPID; kill $PPID"
        ))
        .await?;
    first.assert_error(143, "does not count as completed");
    fixture.run(&format!("{run} echo ran")).await?.assert_stdout("ran");
    Ok(())
}
