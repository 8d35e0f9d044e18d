//! A read that only adds detail must not hold up a command, as when another shard is down.

use std::time::{Duration, UNIX_EPOCH};

use client_support::clients::wait_for_waiters;
use lockwright::{Client, Guard};
use support::proxy::{Fault, Proxy};
use support::time::{with_timeout, within};
use tokio::spawn;
use tokio::time::sleep;

use crate::harness::Fixture;
use crate::ls::list;
use crate::{MILLI, Result};

const RECORD: &str = ":slot}:fenced";

/// Holds the lock `a` until it is old enough for every optional read.
pub async fn old_hold(fixture: &Fixture) -> Result<Guard> {
    let guard = Client::connect(fixture.server.url()).await?.lock("a").await?;
    let since = list(fixture, "a").await?[0]["holders"][0]["since"].as_u64();
    let since = UNIX_EPOCH + Duration::from_millis(since.expect("a holder"));
    with_timeout("the hold to age", async {
        while since.elapsed().unwrap_or_default().as_secs() <= 5 {
            sleep(100 * MILLI).await;
        }
    })
    .await;
    Ok(guard)
}

async fn add_waiter(fixture: &Fixture) {
    spawn(fixture.client.lock("a").lock());
    wait_for_waiters(&fixture.client, "a", 1).await;
}

/// Runs `ls a` while the requests that contain `pattern` get no reply.
async fn list_without(
    fixture: &Fixture,
    pattern: &str,
    unavailable_after: &str,
) -> Result<Vec<String>> {
    let proxy = Proxy::to(fixture.server.port());
    proxy.inject(pattern, Fault::Stall, usize::MAX);
    let url = format!("{}?unavailable_after={unavailable_after}", proxy.url());
    let listing = fixture.run(&format!("ls a --url {url}")).await?;
    let has_warned = listing.stderr.contains("the search for deadlocks was skipped");
    assert!(has_warned || pattern == RECORD, "{listing:?}");
    assert_ne!(proxy.captured(), 0, "no request contains {pattern:?}");
    Ok(listing.assert_code(0).stdout.lines().skip(1).map(str::to_owned).collect())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn release_reads_no_record() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = old_hold(&fixture).await?;
    add_waiter(&fixture).await;
    let proxy = Proxy::to(fixture.server.port());
    proxy.inject(RECORD, Fault::Duplicate, usize::MAX);
    let release = fixture.run(&format!("release a --yes --url {}", proxy.url())).await?;
    release.assert_error(0, r#"released lock "a""#);
    assert_eq!(proxy.captured(), 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ls_gives_up_on_a_record() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = old_hold(&fixture).await?;
    add_waiter(&fixture).await;
    assert_eq!(list_without(&fixture, RECORD, "1h").await?.len(), 2);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ls_gives_up_on_the_locks_that_do_not_match() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = old_hold(&fixture).await?;
    assert_eq!(
        list_without(&fixture, "lockwright:probe:", "1h").await?.len(),
        1
    );
    add_waiter(&fixture).await;
    assert_eq!(list_without(&fixture, "SCAN", "8s").await?.len(), 2);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ls_finds_a_deadlock_however_long_the_scan_takes() -> Result {
    let fixture = Fixture::new().await?;
    // A scan then needs 60 round trips, or at least 12 s. This comes first, because it can block the
    // server for longer than a lease.
    let fill = "for key = 1, 60000 do redis.call('SET', key, '') end return 0";
    fixture.server.connection().ok(&["EVAL", fill, "0"]);
    let _runs = fixture.start_deadlock().await?;
    for name in ["order:7", "stock:9"] {
        wait_for_waiters(&fixture.client, name, 1).await;
    }
    let proxy = Proxy::to(fixture.server.port());
    proxy.delay(100 * MILLI);

    let mut ls = fixture.command(&format!("ls order:7 --url {}", proxy.url()));
    let output = within(Duration::from_secs(120), ls.output()).await?;
    let listing = str::from_utf8(&output.stdout)?;
    assert!(
        listing.contains(r#"holds "stock:9" and waits for "order:7""#),
        "{output:?}"
    );
    Ok(())
}
