//! `lockwright ls`.

use std::sync::Arc;

use client_support::clients::wait_for_waiters;
use lockwright::{Client, LockError};
use serde_json::Value;
use support::time::with_timeout;
use tokio::sync::Barrier;

use crate::Result;
use crate::harness::Fixture;
use crate::harness::terminal::{CTRL_C, Terminal};

#[tokio::test]
#[ignore = "needs Redis"]
async fn fails_if_no_lock_matches() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").await?;
    fixture.run("ls order:*").await?.assert_error(
        1,
        r#"no active lock matches "order:*" in namespace "lockwright""#,
    );
    fixture.run("ls order:* --json").await?.assert_code(1).assert_stdout("[]");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn watch_works_in_a_terminal_of_unknown_size() -> Result {
    let fixture = Fixture::new().await?;
    let mut terminal = Terminal::start(&fixture, r#"exec "$PROGRAM" ls --watch"#)?;
    terminal.wait_for("holds").await?;
    terminal.press(CTRL_C).await?;
    terminal.wait_for("code 130").await
}

/// Returns the rows of the table without its heading, with single spaces between the words.
pub async fn rows(fixture: &Fixture, args: &str) -> Result<Vec<String>> {
    let outcome = fixture.run(args).await?;
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    Ok(outcome.assert_code(0).stdout.lines().skip(1).map(words).collect())
}

pub async fn list(fixture: &Fixture, pattern: &str) -> Result<Value> {
    let outcome = fixture.run(&format!("ls {pattern} --json")).await?;
    Ok(serde_json::from_str(&outcome.stdout)?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reports_a_deadlock_of_nested_runs() -> Result {
    let fixture = Fixture::new().await?;
    let _runs = fixture.start_deadlock().await?;
    with_timeout("the deadlock", async {
        // The cycle leads through a lock that does not match.
        while list(&fixture, "order:*").await?[0]["status"] != "deadlock" {}
        anyhow::Ok(())
    })
    .await?;
    fixture
        .run("ls")
        .await?
        .assert_code(0)
        .assert_stdout("STATUS")
        .assert_stdout(r#"holds "order:7" and waits for "stock:9""#)
        .assert_stdout(r#"holds "stock:9" and waits for "order:7""#);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reports_a_deadlock_of_nested_writes() -> Result {
    let fixture = Fixture::new().await?;
    let connect = || Client::connect(fixture.server.url());
    let (one, other, both_hold) = (
        connect().await?,
        connect().await?,
        Arc::new(Barrier::new(2)),
    );
    let inner = |client: &Client, name| {
        let (lock, both_hold) = (client.lock(name), both_hold.clone());
        async move |_| {
            both_hold.wait().await;
            lock.call_to_completion(async |_| anyhow::Ok(())).await
        }
    };
    let (first, second) = (inner(&one, "b"), inner(&other, "a"));
    tokio::spawn(one.lock("a").call_to_completion(first));
    tokio::spawn(async move { other.lock("b").await?.call_to_completion(second).await });
    with_timeout("the deadlock", async {
        while list(&fixture, "a").await?[0]["status"] != "deadlock" {}
        anyhow::Ok(())
    })
    .await?;
    fixture
        .run("ls")
        .await?
        .assert_stdout(r#"holds "a" and waits for "b""#)
        .assert_stdout(r#"holds "b" and waits for "a""#);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn tells_a_killed_holder_from_one_with_a_short_lease() -> Result {
    let fixture = Fixture::new().await?;
    let _alive = fixture.client.lock("alive").await?;
    let killed = "run --lease 20s killed -- echo ready; sleep 1000";
    let killed = fixture.start(killed).await?;
    for name in ["alive", "killed"] {
        tokio::spawn(fixture.client.fair_lock(name).lock());
        wait_for_waiters(&fixture.client, name, 1).await;
    }
    killed.signal("KILL");
    with_timeout("the diagnosis", async {
        loop {
            let locks = list(&fixture, "* --lease 20s").await?;
            assert_eq!(locks[0]["status"], Value::Null);
            if locks[1]["status"] == "unresponsive" {
                return Ok(());
            }
            tokio::time::sleep(500 * crate::MILLI).await;
        }
    })
    .await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn groups_cache_entries_but_lists_each_in_json() -> Result {
    let fixture = Fixture::new().await?;
    let cache = fixture.client.cache::<u32>("eu:prices", 200);
    let mut readers = Vec::new();
    for key in 0..120 {
        let load = async { Ok::<_, LockError>(key) };
        cache.get(&key.to_string(), load).await?;
        readers.push(fixture.client.rw_lock(format!("old:{key}")).read().await?);
    }
    // With the fixture's short lease, a `Cached` takes an ordinary read lock.
    let other = lockwright::Client::connect(fixture.server.url()).name("web-4").await?;
    let single = other.rw_lock("eu:prices").cached();
    single.get(async { Ok::<_, LockError>(0) }).await?;
    let _guard = fixture.client.lock("job").label("<b>\u{1b}").await?;

    let lines = rows(&fixture, "ls").await?;
    assert!(
        lines[0].starts_with(r#"job web-3 "<b>\u{1b}" holds"#),
        "{lines:?}"
    );
    let groups = [
        "eu:prices web-4 caches 1 key",
        "eu:prices:* web-3 caches 120 keys",
        "old:* web-3 reads 120 keys",
    ];
    assert_eq!(lines[1..], groups);

    let locks = list(&fixture, "eu:prices:*").await?;
    assert_eq!(locks.as_array().map(Vec::len), Some(120));
    assert_eq!(locks[0]["cache"], "eu:prices");
    Ok(())
}
