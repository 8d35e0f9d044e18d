//! How `ls` and the dashboard fold the locks of a `write_all`.

use std::ops::Range;

use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::{Client, Guard, LockError};
use support::time::with_timeout;
use tokio::spawn;

use crate::Result;
use crate::harness::Fixture;
use crate::harness::dashboard::Dashboard;
use crate::harness::terminal::Terminal;
use crate::ls::{list, rows};

const ROW_COUNT: &str = "document.querySelectorAll('#list .row').length";

/// Two hosts each write a batch of one cache's keys, and a third waits for two of those. The first
/// also has a few locks that are too few to fold.
async fn start_writes(fixture: &Fixture) -> Result<Vec<Guard>> {
    let connect = |name| Client::connect(fixture.server.url()).name(name);
    let (one, other) = (connect("web-1").await?, connect("web-2").await?);
    let write = |client: &Client, keys: Range<u32>| {
        client.cache::<u32>("eu:paths", 1000).keyed::<u32>().write_all(keys)
    };
    let guards = vec![
        write(&one, 100..400).await?,
        write(&other, 400..412).await?,
        one.lock_all(["order:1", "order:2", "order:3"]).await?,
    ];
    let reader = connect("api").await?;
    for name in ["eu:paths:100", "eu:paths:101"] {
        spawn(reader.rw_lock(name).read().lock());
        wait_for_waiters(&fixture.client, name, 1).await;
    }
    Ok(guards)
}

/// Returns the lines that `ls` prints in a terminal, with single spaces between their words.
async fn terminal_rows(fixture: &Fixture, arguments: &str) -> Result<Vec<String>> {
    let mut terminal = Terminal::start(fixture, &format!(r#"exec "$PROGRAM" ls {arguments}"#))?;
    terminal.wait_for("code 0").await?;
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    Ok(terminal.screen.lines().map(words).collect())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ls_folds_each_write_in_a_terminal_unless_it_has_a_pattern() -> Result {
    let fixture = Fixture::new().await?;
    let _guards = start_writes(&fixture).await?;
    let expected = [
        "eu:paths:100 web-1 holds",
        "eu:paths:100 api",
        "eu:paths:101 web-1 holds",
        "eu:paths:101 api",
        "order:1 web-1 holds",
        "order:2 web-1 holds",
        "order:3 web-1 holds",
        "eu:paths:* web-1 holds 298 locks",
        "eu:paths:* web-2 holds 12 locks",
    ];
    let mut folded = terminal_rows(&fixture, "").await?;
    folded.retain(|row| row.contains(':'));
    assert_eq!(folded.len(), expected.len(), "{folded:?}");
    for (row, start) in folded.iter().zip(expected) {
        assert!(row.starts_with(start), "{folded:?}");
    }
    let listed = terminal_rows(&fixture, "'eu:paths:*'").await?;
    let keys = listed.iter().filter(|row| row.starts_with("eu:paths:"));
    assert_eq!(keys.count(), 312 + 2);
    assert_eq!(rows(&fixture, "ls").await?.len(), 315 + 2);
    assert_eq!(
        list(&fixture, "*").await?.as_array().map(Vec::len),
        Some(315)
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn locks_for_which_one_task_waits_stay_folded() -> Result {
    let fixture = Fixture::new().await?;
    let names = Vec::from_iter((0..9).map(|n| format!("db:{n}")));
    let _guard = fixture.client.lock_all(&names).await?;
    let other = Client::connect(fixture.server.url()).name("api").await?;
    let waits = names[..5].iter().map(|name| other.lock(name).lock());
    spawn(try_join_all(waits));
    for name in &names[..5] {
        wait_for_waiters(&fixture.client, name, 1).await;
    }
    let rows = terminal_rows(&fixture, "").await?;
    for state in ["holds 4 locks", "holds 5 locks", "api waits for 5 locks"] {
        assert!(rows.iter().any(|row| row.contains(state)), "{rows:?}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn dashboard_folds_each_write_into_a_row_that_opens() -> Result {
    let fixture = Fixture::new().await?;
    let guards = start_writes(&fixture).await?;
    let cache = fixture.client.cache::<u32>("eu:paths", 10);
    cache.get("7", async { Ok::<_, LockError>(7) }).await?;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/").await?;
    page.wait_for("#why", "315 locks held, 2 waiters").await?;
    assert_eq!(page.evaluate(ROW_COUNT).await?, 8);
    for text in [
        "298 locks · web-1",
        "12 locks · web-2",
        "1 cached key",
        "order:3",
    ] {
        page.wait_for("#list", text).await?;
    }

    let search = |text| format!("(find.value = '{text}', find.oninput(), {ROW_COUNT})");
    assert_eq!(page.evaluate(&search("paths:399")).await?, 1);
    assert!(page.has_text("#list", "eu:paths:399").await?);
    assert_eq!(page.evaluate(&search("web-2")).await?, 1);

    page.click("#list .row").await?;
    page.wait_for("#members li:last-child", "eu:paths:411").await?;
    assert_eq!(
        page.evaluate("document.querySelector('#holds button').hidden").await?,
        true
    );
    page.click("#members a").await?;
    page.wait_for("#lock h2", "eu:paths:400").await?;
    page.click("#holds button").await?;
    page.wait_for("#ask", "web-2 loses the lock now.").await?;
    page.click_deliberately("#yes").await?;
    with_timeout("the lock to be lost", guards[1].lost()).await;
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn folded_row_shows_a_killed_holder() -> Result {
    let fixture = Fixture::new().await?;
    let run = "run --lease 20s --all-names db:1 db:2 db:3 db:4 db:5 -- echo ready; sleep 1000";
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/").await?;
    let holder = fixture.start(run).await?;
    page.wait_for("#why", "5 locks held").await?;
    assert_eq!(page.evaluate(ROW_COUNT).await?, 1);
    holder.signal("KILL");
    page.wait_for("#list", "db:*Holder unresponsive").await?;
    page.wait_for("#verdict", "5 locks to check").await?;
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn dashboard_names_batches_of_one_pattern_in_linear_time() -> Result {
    const BATCHES: u64 = 1000;
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").await?;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/").await?;
    page.wait_for("#why", "1 lock held").await?;
    let count_lookups = format!(
        "(() => {{
            const batch = {{ pattern: 'p:*', locks: ['a'] }}, {{ has }} = Map.prototype
            const data = {{ locks: [locks.get('a')], batches: Array({BATCHES}).fill(batch) }}
            let lookups = 0
            Map.prototype.has = function (key) {{ lookups++; return has.call(this, key) }}
            take({{ ...data, now, owner_ids: {{}}, deadlocks: [], groups: [] }})
            Map.prototype.has = has
            return {{ lookups, first: batches[0].name, last: batches.at(-1).name }}
        }})()"
    );
    let result = page.evaluate(&count_lookups).await?;
    page.close().await?;
    assert_eq!(result["first"], "p:* (batch)");
    assert_eq!(result["last"], format!("p:* (batch {BATCHES})"));
    assert!(
        result["lookups"].as_u64().is_some_and(|it| it < 5 * BATCHES),
        "{result}"
    );
    Ok(())
}
