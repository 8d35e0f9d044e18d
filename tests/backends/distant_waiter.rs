//! The SQL backends evict unresponsive waiters, but must not starve one that is on a slow link.

use std::time::Duration;

use lockwright::Client;
use support::service::Service;
use support::slow_link::SlowLink;
use support::time::with_timeout;
use tokio::time::sleep;

use crate::{MILLI, Result};

const LEASE: Duration = Duration::from_secs(2);

async fn assert_not_starved(server: Service, round_trip: Duration) -> Result {
    let link = SlowLink::to(server.port());
    let distant = Client::connect(server.url_at(link.port())).await?;
    link.set_round_trip(round_trip);
    let nearby = Client::connect(server.url()).await?;
    for _ in 0..3 {
        let lock = nearby.fair_lock("a");
        tokio::spawn(async move {
            loop {
                let _guard = lock.lock().await;
                sleep(20 * MILLI).await;
            }
        });
    }
    let _guard = with_timeout("the lock", distant.lock("a").lease(LEASE).lock()).await?;
    Ok(())
}

#[cfg(feature = "postgres")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn is_not_starved_on_postgres() -> Result {
    assert_not_starved(Service::postgres(), LEASE / 2).await
}

/// A request can wait for a poll, so it takes up to two round trips.
#[cfg(feature = "mysql")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn is_not_starved_on_mysql() -> Result {
    assert_not_starved(Service::mysql(), LEASE * 28 / 100).await
}
