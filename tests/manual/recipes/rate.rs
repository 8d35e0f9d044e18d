//! The recipe that limits a rate.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, Held};
use support::time::{eventually, with_timeout_after};
use tokio::time::{Instant, sleep, timeout};

use super::slow_fleet::SlowFleet;
use super::{Job, hosts};

extracted!("docs/recipes.md", send_limited);

const SECOND: Duration = Duration::from_secs(1);

/// The service whose rate is limited. It records when each request arrives.
#[derive(Clone, Default)]
struct Partner(Arc<Mutex<Vec<Instant>>>);

impl Partner {
    fn request(&self, succeeds: bool) -> impl Job + use<> {
        let arrivals = self.0.clone();
        async move {
            arrivals.lock().unwrap().push(Instant::now());
            sleep(SECOND / 50).await;
            ensure!(succeeds, "the partner has failed");
            Ok(())
        }
    }

    /// Starts a request that never ends, for a host that is about to crash.
    async fn start_last_request(&self, host: &Client) {
        let (host, request, before) = (host.clone(), self.request(true), self.count());
        let endless = async { request.await.and(pending().await) };
        tokio::spawn(async move { send_limited(&host, endless).await });
        eventually("the request", || self.count() > before).await;
    }

    fn count(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    #[track_caller]
    fn assert_within_limit(&self, expected: usize) {
        let arrivals = self.0.lock().unwrap();
        assert_eq!(arrivals.len(), expected);
        assert!(
            arrivals.windows(6).all(|six| six[5] - six[0] >= SECOND),
            "{arrivals:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn rate_is_below_the_limit_and_above_half_of_it() -> Result<()> {
    let (hosts, partner, started) = (hosts().await?, Partner::default(), Instant::now());
    let senders = hosts.iter().cycle().take(150);
    try_join_all(senders.map(|host| send_limited(host, partner.request(true)))).await?;
    partner.assert_within_limit(150);
    assert!(started.elapsed() < 60 * SECOND, "{:?}", started.elapsed());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failed_and_abandoned_requests_count() -> Result<()> {
    let (hosts, partner) = (hosts().await?, Partner::default());
    let abandoned =
        (0..5).map(|_| timeout(SECOND / 100, send_limited(&hosts[0], partner.request(true))));
    assert!(join_all(abandoned).await.iter().all(Result::is_err));
    let failed = (0..10).map(|_| send_limited(&hosts[1], partner.request(false)));
    assert!(join_all(failed).await.iter().all(Result::is_err));
    partner.assert_within_limit(15);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn permits_of_a_crashed_host_return_after_a_lease() -> Result<()> {
    let (hosts, partner, started) = (hosts().await?, Partner::default(), Instant::now());
    for _ in 0..5 {
        partner.start_last_request(&hosts[0]).await;
    }
    hosts[0].faults()?.start_outage();
    try_join_all((0..6).map(|_| send_limited(&hosts[1], partner.request(true)))).await?;
    partner.assert_within_limit(11);
    assert!(
        (30..35).contains(&started.elapsed().as_secs()),
        "{:?}",
        started.elapsed()
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn limit_holds_on_a_slow_server_beside_a_crash() -> Result<()> {
    let (fleet, partner) = (SlowFleet::start().await?, Partner::default());
    partner.start_last_request(&fleet.victim).await;
    fleet.crash_victim();
    let senders = fleet.hosts.iter().cycle().take(20);
    let requests = try_join_all(senders.map(|host| send_limited(host, partner.request(true))));
    with_timeout_after("the requests", 10 * SECOND, requests).await?;
    partner.assert_within_limit(21);
    Ok(())
}
