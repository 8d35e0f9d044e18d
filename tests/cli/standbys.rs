//! How `ls` and the dashboard show a scheduled job for which other hosts stand by.

use std::future::pending;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use client_support::clients::wait_for_waiters;
use lockwright::{Client, Guard};
use support::proxy::{Fault, Proxy};
use support::time::within;
use tokio::spawn;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::Result;
use crate::harness::Fixture;
use crate::harness::dashboard::Dashboard;
use crate::ls::{list, rows};
use crate::slots::complete;

const DAY: u64 = 24 * 60 * 60;
const LEASE: Duration = Duration::from_secs(30);

/// Starts a job that never ends on three hosts, of which `<name>-1` runs it.
async fn start_job(fixture: &Fixture, name: &str) -> Result {
    let slot = SystemTime::now();
    for host in 1..=3 {
        let client = Client::connect(fixture.server.url()).name(format!("{name}-{host}")).await?;
        let (started, has_started) = oneshot::channel();
        spawn(client.lock(name).call_once(slot, async |_| {
            let _ = started.send(());
            pending::<Result>().await
        }));
        if host == 1 {
            has_started.await?;
        }
    }
    wait_for_waiters(&fixture.client, name, 2).await;
    Ok(())
}

/// Returns the STATUS column of the lock `name`, for its holder and then its waiters.
async fn statuses(fixture: &Fixture, name: &str) -> Result<Vec<String>> {
    let rows = rows(fixture, &format!("ls {name} --lease 30s")).await?;
    Ok(rows.iter().filter_map(|row| Some(row.rsplit_once(' ')?.1.to_owned())).collect())
}

async fn wait_for_status(fixture: &Fixture, name: &str, status: &str) -> Result {
    within(Duration::from_secs(120), async {
        while list(fixture, &format!("{name} --lease 30s")).await?[0]["status"] != status {
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    })
    .await
}

/// The cases share one test, because a queue takes a minute to count as stalled.
#[tokio::test]
#[ignore = "needs Redis"]
async fn job_is_running_until_it_overruns_or_its_holder_dies() -> Result {
    let fixture = Fixture::new().await?;
    let now = UNIX_EPOCH.elapsed()?.as_secs();
    complete(&fixture.client, "invoices", now - DAY).await?;
    complete(&fixture.client, "backup", now - 2 * DAY).await?;
    start_job(&fixture, "invoices").await?;
    let backup = "run --lease 30s --every 24h backup -- echo ready; sleep 1000";
    let runner = fixture.start(backup).await?;
    let _standby = fixture.command(backup).spawn()?;
    wait_for_waiters(&fixture.client, "backup", 1).await;

    // A job that outlasts its period, and a lock whose record is an application's own value.
    complete(&fixture.client, "hung", UNIX_EPOCH.elapsed()?.as_secs() - 1).await?;
    start_job(&fixture, "hung").await?;
    let client = Client::connect(fixture.server.url()).await?;
    let parking = client.lock("parking").await?;
    client.fenced("parking:slot").set(parking.token(), "B7").await?;
    spawn(client.fair_lock("parking").lock());

    // The queues of the healthy jobs are older than these.
    for name in ["hung", "parking"] {
        wait_for_status(&fixture, name, "stalled").await?;
    }
    for name in ["invoices", "backup"] {
        let lock = &list(&fixture, name).await?[0];
        assert!(
            lock["status"].is_null() && lock["has_standbys"] == true,
            "{lock}"
        );
    }
    assert_eq!(
        statuses(&fixture, "invoices").await?,
        ["running", "standby", "standby"]
    );
    assert_eq!(statuses(&fixture, "backup").await?, ["running", "standby"]);
    assert_eq!(statuses(&fixture, "hung").await?, ["stalled"; 3]);
    assert_eq!(statuses(&fixture, "parking").await?, ["stalled"; 2]);
    // `release` reads too little to tell a stall from a deadlock. It stops at its prompt here.
    let release = fixture.run("release invoices").await?;
    assert!(
        !release.assert_stdout("holds").stdout.contains("stalled"),
        "{release:?}"
    );
    fixture.run("release hung --json").await?.assert_stdout(r#""stalled""#);
    let release = fixture.run("release invoices --json").await?;
    assert!(
        !release.assert_stdout("has_standbys").stdout.contains("stalled"),
        "{release:?}"
    );
    let refresh = fixture.start("ls invoices --watch --json").await?.line;
    assert!(refresh.contains(r#""has_standbys":true"#), "{refresh}");
    assert!(!refresh.contains("stalled"), "{refresh}");

    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/#/invoices").await?;
    page.wait_for("#verdict", "2 locks to check").await?;
    page.wait_for("#why", "hung, parking").await?;
    for name in ["hung", "parking"] {
        while let Some(lock) = client.inspect(name).await?.pop() {
            client.force_release(&lock).await?;
        }
    }
    page.wait_for("#verdict", "Nothing is stuck").await?;
    page.wait_for("#why", "2 locks held, 0 waiters, 3 on standby").await?;
    page.wait_for("#list", "invoicesRunninginvoices-1 · 2 on standby").await?;
    page.wait_for("#list", "backupRunning").await?;
    page.wait_for("#waiting", "On standby").await?;
    page.wait_for("#queue", "invoices-3").await?;
    let wait_time = "(past = [[900, 5], [700, 5]], trends = ['steady', 'steady'], drawTop(), \
        document.querySelector('#past figure b').textContent)";
    assert_eq!(page.evaluate(wait_time).await?, "700ms");

    runner.signal("KILL");
    let (in_ls, on_page) = tokio::join!(
        wait_for_status(&fixture, "backup", "unresponsive"),
        page.wait_for("#list", "backupHolder unresponsive"),
    );
    in_ls.and(on_page)?;
    page.close().await
}

/// Holds more locks than a slow link can read records for in a second, each with a waiter.
async fn hold_contended_locks(fixture: &Fixture) -> Result<Vec<Guard>> {
    let holder = Client::connect(fixture.server.url()).lease(LEASE).await?;
    let waiter = Client::connect(fixture.server.url()).await?;
    let mut guards = Vec::new();
    for name in (0..60).map(|number| number.to_string()) {
        guards.push(holder.lock(&name).await?);
        spawn(waiter.lock(&name).lock());
        wait_for_waiters(&waiter, &name, 1).await;
    }
    Ok(guards)
}

/// MySQL and a pooler read one record per round trip, so reading them all would take far too long.
#[tokio::test]
#[ignore = "needs Redis"]
async fn listing_reads_few_records_over_a_slow_link() -> Result {
    let fixture = Fixture::new().await?;
    let guards = hold_contended_locks(&fixture).await?;
    // The holds then look like overdue ones with a longer lease, so `ls` scans until they are renewed.
    sleep(LEASE).await;

    let proxy = Proxy::to(fixture.server.port());
    proxy.delay(Duration::from_millis(100));
    proxy.inject(":slot}:fenced", Fault::Duplicate, usize::MAX);
    let listed = rows(&fixture, &format!("ls --lease 10m --url {}", proxy.url())).await?;
    assert_eq!(listed.len(), 2 * guards.len());
    // At most five round trips fit in a second, with four reads each. The rest allows for retries.
    let reads = proxy.captured();
    assert!((1..=30).contains(&reads), "{reads} reads");
    Ok(())
}

/// If scans are rare, a dead holder's lease can end before one of them shows it as unresponsive.
#[tokio::test]
#[ignore = "needs Redis"]
async fn reading_records_does_not_lengthen_the_pause_between_scans() -> Result {
    // A second of reads, and a pause of four times that.
    const LENGTHENED_INTERVAL: Duration = Duration::from_secs(5);
    let fixture = Fixture::new().await?;
    let _guards = hold_contended_locks(&fixture).await?;
    // Only a hold of this age can be a job's.
    sleep(Duration::from_secs(1)).await;
    let proxy = Proxy::to(fixture.server.port());
    let dashboard = Dashboard::start(&proxy.url()).await?;
    proxy.delay(Duration::from_millis(50));
    proxy.inject(":slot}:fenced", Fault::Duplicate, usize::MAX);

    // A busy machine can lengthen any interval, so one short one is enough.
    within(Duration::from_secs(120), async {
        let mut previous = dashboard.scan_after(UNIX_EPOCH).await?;
        loop {
            let next = dashboard.scan_after(previous).await?;
            if next < previous + LENGTHENED_INTERVAL {
                assert_ne!(proxy.captured(), 0, "no record was read");
                return Ok(());
            }
            previous = next;
        }
    })
    .await
}
