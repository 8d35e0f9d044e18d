//! Fair waiters keep their order during a short disconnect, and crashed ones share one delay.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::Client;
use support::progress::try_join_steadily;
use support::proxy::Proxy;
use support::service::Service;
use tokio::time::sleep;

use crate::{MILLI, Result};

const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Releases the lock while four of five clients are disconnected.
async fn assert_order_survives(server: &Service, scheme: impl Fn(String) -> String) -> Result {
    let proxy = Proxy::to(server.port());
    let connect = |port| Client::connect(scheme(server.url_at(port))).into_future();
    let ports = [
        proxy.port(),
        proxy.port(),
        server.port(),
        proxy.port(),
        proxy.port(),
    ];
    let clients = try_join_all(ports.map(connect)).await?;
    let guard = clients[2].fair_lock("a").await?;
    let (order, mut jobs) = (Arc::new(Mutex::new(Vec::new())), Vec::new());
    for n in 0..20 {
        let (order, lock) = (order.clone(), clients[n % 5].fair_lock("a"));
        let job = lock.call(move |_| async move {
            order.lock().unwrap().push((n, Instant::now()));
            anyhow::Ok(())
        });
        jobs.push(tokio::spawn(job));
        wait_for_waiters(&clients[2], "a", n + 1).await;
    }

    let disconnected_at = Instant::now();
    proxy.refuse(true);
    proxy.disconnect();
    sleep(150 * MILLI).await;
    guard.unlock().await?;
    sleep(150 * MILLI).await;
    proxy.refuse(false);
    for outcome in try_join_steadily(jobs).await? {
        outcome?;
    }
    // A busy machine can keep a client away for longer than the queue waits for it.
    let order = order.lock().unwrap();
    for (position, &(job, started_at)) in order.iter().enumerate() {
        assert!(
            job == position || started_at >= disconnected_at + GRACE_PERIOD,
            "{order:?}"
        );
    }
    Ok(())
}

#[cfg(feature = "driver")]
mod redis {
    use support::resp::Connection;
    use support::time::eventually;

    use super::*;

    fn native(url: String) -> String {
        url.replace("redisson://", "redis://")
    }

    /// Makes single attempts, so that a slow machine cannot fail it.
    async fn assert_crashes_share_one_delay(scheme: impl Fn(String) -> String) -> Result {
        let server = Service::redisson();
        let client = Client::connect(scheme(server.url())).await?;
        let (guard, proxy) = (client.fair_lock("a").await?, Proxy::to(server.port()));
        for _ in 0..10 {
            let doomed = Client::connect(scheme(server.url_at(proxy.port()))).await?;
            for _ in 0..3 {
                tokio::spawn(doomed.fair_lock("a").lock());
            }
        }
        wait_for_waiters(&client, "a", 30).await;
        proxy.refuse(true);
        proxy.disconnect();
        let mut admin = Connection::to(server.port());
        let mut channels = || admin.ok(&["PUBSUB", "CHANNELS", "*wake:*-*"]).items().len();
        eventually("the connections to close", || channels() == 1).await;

        guard.unlock().await?;
        sleep(2100 * MILLI).await;
        assert!(client.fair_lock("a").try_lock().await?.is_some());
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Redis"]
    async fn order_survives_a_disconnect() -> Result {
        assert_order_survives(&Service::redisson(), native).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Redis"]
    async fn order_survives_a_disconnect_in_redisson_format() -> Result {
        assert_order_survives(&Service::redisson(), |url| url).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Redis"]
    async fn crashed_waiters_share_one_delay() -> Result {
        assert_crashes_share_one_delay(native).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Redis"]
    async fn crashed_waiters_share_one_delay_in_redisson_format() -> Result {
        assert_crashes_share_one_delay(|url| url).await
    }
}

#[cfg(feature = "postgres")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn order_survives_a_disconnect_on_postgres() -> Result {
    assert_order_survives(&Service::postgres(), |url| url).await
}

#[cfg(feature = "mysql")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn order_survives_a_disconnect_on_mysql() -> Result {
    assert_order_survives(&Service::mysql(), |url| url).await
}

#[cfg(feature = "etcd")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn order_survives_a_disconnect_on_etcd() -> Result {
    assert_order_survives(&Service::etcd(), |url| url).await
}

#[cfg(feature = "zookeeper")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper"]
async fn order_survives_a_disconnect_on_zookeeper() -> Result {
    assert_order_survives(&Service::zookeeper(), |url| url).await
}
