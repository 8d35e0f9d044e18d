//! `lockwright run` and the processes below it: nested runs, and signals to the process tree.

use std::process::Stdio;

use client_support::clients::wait_until_no_locks;
use lockwright::Owner;
use support::time::with_timeout;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::Result;
use crate::harness::{Fixture, Outcome, PROGRAM, Running};

#[tokio::test]
#[ignore = "needs Redis"]
async fn siblings_exclude_each_other_on_names_that_no_ancestor_holds() -> Result {
    let fixture = Fixture::new().await?;
    for names in ["db", "--all-names deploy db"] {
        // `yes` holds the lock until the second sibling has exited and closed the pipe.
        let args = format!(
            "run deploy -- '{PROGRAM}' run {names} -- yes | \
             (read line && '{PROGRAM}' run --wait 0 {names} -- true)"
        );
        fixture.run(&args).await?.assert_error(124, r#"lock "db" is held"#);
        assert!(fixture.client.inspect("*").await?.is_empty());
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reenters_the_names_of_every_ancestor() -> Result {
    let fixture = Fixture::new().await?;
    let owner = Owner::new();
    let _guard = owner.scope(fixture.client.lock("a")).await?;
    let run = format!("'{PROGRAM}' run --wait 0");
    for (names, expected) in [("--all-names c b a", "a, b, c\n"), ("--any b c", "b\n")] {
        let args =
            format!("run --wait 0 a -- {run} b -- {run} {names} -- printenv LOCKWRIGHT_NAME");
        let child = fixture.command(&args).env("LOCKWRIGHT_OWNER", owner.to_string()).spawn()?;
        assert_eq!(Outcome::of(child).await?.assert_code(0).stdout, expected);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn signal_reaches_the_tree_and_the_lock_outlasts_it() -> Result {
    let fixture = Fixture::new().await?;
    // The step has no environment, loses its parent, and cleans up until stdin is closed.
    let step = r#"env -i sh -c 'trap "echo cleanup; read line; exit" TERM HUP; echo ready;
        for i in $(seq 600); do sleep 0.1; done' 2>/dev/null"#;
    let nested = format!("'{PROGRAM}' run b --");
    for (wrapper, signal, code) in [("", "TERM", 143), ("", "HUP", 129), (&*nested, "TERM", 143)] {
        let mut command = fixture.command(&format!("run a -- {wrapper} {step}; echo next"));
        let mut run = Running::start(command.stdin(Stdio::piped())).await?;
        let mut stderr = BufReader::new(run.child.stderr.take().expect("piped stderr")).lines();
        run.signal(signal);
        assert_eq!(run.next_line().await?, "cleanup");
        let notice = with_timeout("the notice", stderr.next_line()).await?;
        assert!(notice.is_some_and(|line| line.contains("descendants")));
        assert!(fixture.client.lock("a").try_lock().await?.is_none());

        drop(run.child.stdin.take());
        run.wait().await?.assert_code(code);
        wait_until_no_locks(&fixture.client).await;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn nested_multi_lock_keeps_the_token_of_a_reentered_name() -> Result {
    let fixture = Fixture::new().await?;
    // As on a cluster node whose clock is ahead.
    let ahead = ["HSET", "lockwright:{b}", "token", "4000000000000000"];
    fixture.server.connection().ok(&ahead);
    let print = "printenv LOCKWRIGHT_TOKENS";
    let script =
        format!("{print}; {PROGRAM} run --all-names a b -- {print}; {PROGRAM} run a -- {print}");
    let outcome = fixture.run(&format!("run a -- {script}")).await?;
    let next = fixture.client.lock("a").await?.token();
    assert!(
        next > 4_000_000_000_000_064,
        "the common token fences out {next}"
    );

    let tokens: Vec<serde_json::Value> = outcome
        .assert_code(0)
        .stdout
        .lines()
        .map(serde_json::from_str)
        .collect::<std::result::Result<_, _>>()?;
    assert!(tokens[0]["a"].is_string());
    assert_eq!(tokens[1]["a"], tokens[0]["a"]);
    assert_eq!(tokens[1]["b"], "4000000000000064");
    assert_eq!(tokens[2], tokens[0]);
    Ok(())
}
