//! Renewals share one connection, which has no pipelining, with polls and other requests.

use std::time::Duration;

use futures_util::future::try_join_all;
use lockwright::Client;
use support::proxy::{Fault, Proxy};
use support::service::Service;
use support::slow_link::SlowLink;
use support::time::with_timeout;
use tokio::time::sleep;

use crate::{MILLI, Result};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn polls_on_a_slow_link_lose_no_lease() -> Result {
    const LEASE: Duration = Duration::from_secs(2);
    let server = Service::mysql();
    let link = SlowLink::to(server.port());
    let client = Client::connect(server.url_at(link.port())).await?;
    link.set_round_trip(400 * MILLI);
    let mut guards = Vec::new();
    for name in ["a", "b", "c"] {
        guards.push(client.lock(name).lease(LEASE).await?);
    }
    sleep(4 * LEASE).await;
    try_join_all(guards.into_iter().map(lockwright::Guard::unlock)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn backlog_of_renewals_does_not_starve_other_requests() -> Result {
    let server = Service::mysql();
    let link = SlowLink::to(server.port());
    let client = Client::connect(server.url_at(link.port())).await?;
    let acquire = |index| client.lock(format!("held {index}")).lease(16_000 * MILLI).lock();
    let _guards = try_join_all((0..7 * 64).map(acquire)).await?;
    // Renewing all of them now takes longer than the interval between renewals.
    // The link dominates that time, so that a busy server does not make the leases expire.
    link.set_round_trip(1000 * MILLI);
    sleep(8000 * MILLI).await;
    with_timeout("the lock", client.lock("other").lock()).await?.unlock().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn unanswered_large_write_loses_no_lease() -> Result {
    assert_lock_survives_dropped_writes(&"x".repeat(4_000_000), 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn write_that_keeps_timing_out_does_not_starve_renewals() -> Result {
    assert_lock_survives_dropped_writes("value", 7).await
}

async fn assert_lock_survives_dropped_writes(value: &str, drops: usize) -> Result {
    let server = Service::mysql();
    let proxy = Proxy::to(server.port());
    let url = server.url_at(proxy.port()) + "?ssl-mode=DISABLED&lease=7s&unavailable_after=60s";
    let client = Client::connect(url).await?;
    let guard = client.lock("a").await?;
    // The retried write is then queued before the client has reconnected.
    proxy.delay(5 * MILLI);
    proxy.inject("CALL lockwright_write_fenced", Fault::Drop, drops);
    let fenced = client.fenced("a");
    let relieve = async {
        // The delay applies to each chunk, so on a busy machine it can time out a large write.
        while proxy.connections() <= 1 + drops {
            sleep(20 * MILLI).await;
        }
        proxy.delay(Duration::ZERO);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        written = fenced.set(guard.token(), value) => written?,
        () = relieve => {}
    }
    assert_eq!(proxy.clear_faults(), 0);
    Ok(guard.unlock().await?)
}
