//! The recipe that merges triggers.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::Client;
use support::time::{with_timeout, with_timeout_after};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::hosts;
use super::slow_fleet::SlowFleet;

extracted!("docs/recipes.md", trigger_rebuild);

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Site {
    edits: AtomicU32,
    /// The edits that the latest finished run has seen.
    built: AtomicU32,
    runs: AtomicU32,
}

impl Site {
    fn edit(self: &Arc<Self>, host: &Client) -> JoinHandle<Result<()>> {
        self.edits.fetch_add(1, SeqCst);
        self.trigger(host)
    }

    fn trigger(self: &Arc<Self>, host: &Client) -> JoinHandle<Result<()>> {
        let site = self.clone();
        trigger_rebuild(host, async move {
            let seen = site.edits.load(SeqCst);
            site.runs.fetch_add(1, SeqCst);
            sleep(SECOND * 3 / 10).await;
            site.built.store(seen, SeqCst);
            Ok(())
        })
    }

    /// Makes 20 edits in half a second, and waits for the runs that they cause.
    async fn burst(self: &Arc<Self>, hosts: &[Client]) -> Result<()> {
        let mut triggers = Vec::new();
        for host in hosts.iter().cycle().take(20) {
            triggers.push(self.edit(host));
            sleep(SECOND / 40).await;
        }
        try_join_all(triggers).await?.into_iter().collect()
    }

    fn missed_edits(&self) -> u32 {
        self.edits.load(SeqCst) - self.built.load(SeqCst)
    }
}

#[tokio::test(start_paused = true)]
async fn few_runs_see_every_edit() -> Result<()> {
    let (hosts, site) = (hosts().await?, Arc::<Site>::default());
    for burst in 1..=4 {
        site.burst(&hosts).await?;
        assert_eq!(
            (site.missed_edits(), site.runs.load(SeqCst)),
            (0, 3 * burst)
        );
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn keep_free_loses_no_trigger() -> Result<()> {
    let site = Arc::<Site>::default();
    let first = Client::connect("memory://triggers").keep_free().await?;
    let second = Client::connect("memory://triggers").keep_free().await?;
    for host in [&first, &second, &first] {
        site.edit(host).await??;
        assert_eq!(site.missed_edits(), 0);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn crash_of_the_waiting_host_loses_triggers_for_a_lease() -> Result<()> {
    let (hosts, site) = (hosts().await?, Arc::<Site>::default());
    let running = site.edit(&hosts[0]);
    sleep(SECOND / 10).await;
    let waiting = site.edit(&hosts[1]);
    sleep(SECOND / 10).await;
    hosts[1].faults()?.start_outage();
    waiting.abort();
    running.await??;

    sleep(20 * SECOND).await;
    site.edit(&hosts[2]).await??;
    assert_eq!(site.missed_edits(), 2);
    sleep(10 * SECOND).await;
    site.trigger(&hosts[2]).await??; // the timer
    assert_eq!(site.missed_edits(), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn waiting_run_starts_although_its_place_was_lost() -> Result<()> {
    let (hosts, site) = (hosts().await?, Arc::<Site>::default());
    site.edit(&hosts[0]);
    sleep(SECOND / 10).await;
    let waiting = site.edit(&hosts[1]);
    sleep(SECOND / 10).await;
    assert!(hosts[1].faults()?.lose_lock("rebuild:next"));
    waiting.await??;
    assert_eq!(site.missed_edits(), 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn no_edit_is_missed_on_a_slow_server_after_a_crash_during_a_run() -> Result<()> {
    let (fleet, site) = (SlowFleet::start().await?, Arc::<Site>::default());
    let (start, started) = oneshot::channel();
    trigger_rebuild(&fleet.victim, async move {
        let _ = start.send(());
        pending().await
    });
    with_timeout("the victim's run", started).await?;
    fleet.crash_victim();
    for _ in 0..3 {
        with_timeout_after("a burst", 10 * SECOND, site.burst(&fleet.hosts)).await?;
        assert_eq!(site.missed_edits(), 0);
    }
    Ok(())
}
