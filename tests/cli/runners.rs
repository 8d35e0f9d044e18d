//! Job runners beside `run --every`, and how `ls` and the dashboard show them.

use std::future::{pending, ready};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use client_support::clients::wait_for_waiters;
use lockwright::Client;
use support::time::{with_timeout, within};
use tokio::spawn;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::sleep;

use crate::Result;
use crate::harness::Fixture;
use crate::harness::dashboard::Dashboard;
use crate::ls::{list, rows};
use crate::slots::complete;

/// No second time of this period comes during a test.
const PERIOD: Duration = Duration::from_secs(10_000 * 24 * 3600);

fn slot_before(periods: u64) -> Result<u64> {
    Ok((UNIX_EPOCH.elapsed()?.as_secs() / PERIOD.as_secs() - periods) * PERIOD.as_secs())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn runner_and_run_every_share_their_slots() -> Result {
    let fixture = Fixture::new().await?;
    let (sender, mut runs) = unbounded_channel();
    let job = move |_, time: SystemTime| ready(sender.send(time));
    let every = format!("run --every {}s", PERIOD.as_secs());

    // A runner continues a command that was stopped, and the command then skips the slot.
    complete(&fixture.client, "a", slot_before(1)?).await?;
    let command = fixture.start(&format!("{every} a -- echo ready; exec sleep 1000")).await?;
    let runner = fixture.client.lock("a").spawn_every(PERIOD, job.clone())?;
    wait_for_waiters(&fixture.client, "a", 1).await;
    command.signal("TERM");
    let time = with_timeout("the run", runs.recv()).await;
    assert_eq!(
        time,
        Some(UNIX_EPOCH + Duration::from_secs(slot_before(0)?))
    );
    runner.stop().await;
    assert_eq!(
        fixture.run(&format!("{every} a -- echo again")).await?.assert_code(0).stdout,
        ""
    );

    // A runner that has waited for a command skips the slot that this has completed.
    complete(&fixture.client, "b", slot_before(1)?).await?;
    let script = "trap 'exit 0' USR1; echo $$; while :; do sleep 0.1; done";
    let command = fixture.start(&format!("{every} b -- {script}")).await?;
    let runner = fixture.client.lock("b").spawn_every(PERIOD, job)?;
    wait_for_waiters(&fixture.client, "b", 1).await;
    support::server::signal(command.line.parse()?, "USR1");
    command.wait().await?.assert_code(0);
    client_support::clients::wait_until_no_locks(&fixture.client).await;
    runner.stop().await;
    assert_eq!(runs.recv().await, None);
    Ok(())
}

/// Otherwise the next deployment would repeat the time that the job has completed.
pub async fn assert_deleted_job_waits_like_a_new_one(fixture: &Fixture, url: &str) -> Result {
    let client = Client::connect(url).await?;
    let (sender, mut runs) = unbounded_channel();
    let job = move |_, time: SystemTime| ready(sender.send(time));
    complete(&client, "report", slot_before(1)?).await?;
    let runner = client.lock("report").spawn_every(PERIOD, job.clone())?;
    with_timeout("the run", runs.recv()).await;
    runner.stop().await;
    let delete = format!("--url {url} reset-slot report --delete --yes");
    fixture.run(&delete).await?.assert_code(0);

    // The runner keeps this lock until it has decided on the latest time, and has run the job if that is due.
    let pacer = Client::connect(url).await?.lock("report:runner");
    let turn = pacer.lock().await?;
    let runner = client.lock("report").spawn_every(PERIOD, job)?;
    wait_for_waiters(&client, "report:runner", 1).await;
    turn.unlock().await?;
    let has_decided = async {
        while !client.inspect("report:runner").await?.is_empty() {
            sleep(crate::MILLI).await;
        }
        anyhow::Ok(())
    };
    with_timeout("the runner's decision", has_decided).await?;
    runner.stop().await;
    assert_eq!(runs.recv().await, None);
    Ok(())
}

/// Starts hosts whose job has begun before, and so is due at once.
async fn start_hosts<F>(fixture: &Fixture, name: &str, count: usize, job: fn() -> F) -> Result
where
    F: Future<Output = Result> + Send + 'static,
{
    let turns = format!("{name}:runner");
    fixture
        .client
        .fenced(&turns)
        .set(1, &format!("begun {}000", slot_before(1)?))
        .await?;
    for _ in 0..count {
        let client = Client::connect(fixture.server.url()).await?;
        let _runner = client.lock(name).spawn_every(PERIOD, move |_, _| job())?;
    }
    wait_for_waiters(&fixture.client, &turns, 1).await;
    Ok(())
}

/// The cases share one test, because a queue takes a minute to count as stalled.
#[tokio::test]
#[ignore = "needs Redis"]
async fn pause_and_long_run_are_not_stuck_but_a_hanging_first_run_is() -> Result {
    let fixture = Fixture::new().await?;
    // As in a pause, a host has the turn, but not the job's lock. A real pause could end too early.
    let pausing = Client::connect(fixture.server.url()).await?;
    let _turn = pausing.lock("pausing:runner").await?;
    start_hosts(&fixture, "pausing", 1, pending).await?;
    complete(&fixture.client, "long", slot_before(1)?).await?;
    start_hosts(&fixture, "long", 2, pending).await?;
    start_hosts(&fixture, "hung", 2, pending).await?;
    let client = Client::connect(fixture.server.url()).await?;
    let _own_lock = client.lock("ci:runner").await?;
    spawn(client.fair_lock("ci:runner").lock());

    within(Duration::from_secs(120), async {
        while list(&fixture, "ci:runner --lease 30s").await?[0]["status"] != "stalled" {
            sleep(Duration::from_secs(1)).await;
        }
        anyhow::Ok(())
    })
    .await?;
    for (job, expected) in [
        ("pausing", ["running", "standby"]),
        ("long", ["running", "standby"]),
        ("hung", ["stalled", "stalled"]),
    ] {
        let rows = rows(&fixture, &format!("ls {job}:runner --lease 30s")).await?;
        let statuses = Vec::from_iter(rows.iter().filter_map(|row| row.rsplit(' ').next()));
        assert_eq!(statuses, expected, "{rows:?}");
    }
    assert!(list(&fixture, "pausing:runner --lease 30s").await?[0]["status"].is_null());

    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/").await?;
    page.wait_for("#verdict", "2 locks to check").await?;
    page.wait_for("#list", "pausing:runnerRunning").await?;
    page.close().await
}
