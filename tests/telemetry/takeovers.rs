//! What a waiter logs when it gets the lock of a holder whose lease has expired.

use std::time::Duration;

use client_support::virtual_time::in_virtual_time;
use futures_util::future::try_join_all;
use lockwright::{Client, Lock};
use support::logs;
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND, lines_with};

const MESSAGE: &str = "took over a lock";

async fn connect(backend: &str, name: &str, lease: Duration) -> Result<Client> {
    Ok(Client::connect(format!("memory://{backend}")).name(name).lease(lease).await?)
}

async fn run(lock: Lock) -> Result {
    lock.call(async |_| Ok(())).await
}

#[test]
fn one_survivor_names_the_lock_and_the_crashed_client() -> Result {
    in_virtual_time(async {
        let kinds: [fn(&Client) -> Lock; 4] = [
            |client| client.lock("jobs"),
            |client| client.fair_lock("jobs"),
            |client| client.rw_lock("jobs").write(),
            |client| client.semaphore("jobs", 1),
        ];
        for (lease, kind) in [1, 6, 30, 300].into_iter().flat_map(|it| kinds.map(|kind| (it, kind)))
        {
            let _collecting = logs::collect();
            let lease = lease * SECOND;
            let crashed = connect("crash", "crashed", lease).await?;
            let _guard = kind(&crashed).await?;
            let mut waiters = Vec::new();
            for _ in 0..3 {
                waiters.push(tokio::spawn(run(kind(
                    &connect("crash", "survivor", lease).await?,
                ))));
            }
            sleep(3 * lease).await;
            crashed.faults()?.start_outage();
            try_join_all(waiters).await?.into_iter().collect::<Result>()?;

            let lines = lines_with(MESSAGE);
            assert!(
                matches!(&lines[..], [it] if it.starts_with("WARN")
                    && it.contains(r#"lock="jobs" holder="crashed-"#)),
                "{lease:?}: {lines:?}"
            );
        }
        Ok(())
    })
}

#[tokio::test(start_paused = true)]
async fn survivor_behind_the_waiters_of_the_crashed_client_reports_it() -> Result {
    let _collecting = logs::collect();
    let crashed = connect("behind", "crashed", 30 * SECOND).await?;
    let _guard = crashed.fair_lock("jobs").await?;
    for _ in 0..5 {
        tokio::spawn(crashed.fair_lock("jobs").lock());
    }
    sleep(MILLI).await;
    crashed.faults()?.start_outage();
    run(connect("behind", "survivor", 30 * SECOND).await?.fair_lock("jobs")).await?;
    assert_eq!(lines_with(MESSAGE).len(), 1);
    Ok(())
}

#[test]
fn release_and_the_end_of_a_kept_hold_are_no_takeover() -> Result {
    in_virtual_time(async {
        let _collecting = logs::collect();
        let waiter = connect("healthy", "waiter", 30 * SECOND).await?;
        for lease in [1, 2, 4, 6, 30] {
            let holder = connect("healthy", "holder", lease * SECOND).await?;
            for work in (1..16).map(|step| step * step * 170 * MILLI) {
                let guard = holder.lock("jobs").await?;
                let waiting = tokio::spawn(run(waiter.lock("jobs")));
                sleep(work).await;
                guard.unlock().await?;
                waiting.await??;
            }
            holder.lock("jobs").await?.keep_for(20 * SECOND).await?;
            run(waiter.lock("jobs")).await?;
        }
        assert_eq!(lines_with("WARN"), [""; 0]);
        Ok(())
    })
}

#[cfg(feature = "prometheus")]
#[tokio::test(start_paused = true)]
async fn takeover_is_counted() -> Result {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let crashed = connect("counted", "crashed", 30 * SECOND).await?;
    let _guard = crashed.lock("jobs").await?;
    crashed.faults()?.start_outage();
    run(connect("counted", "survivor", 30 * SECOND).await?.lock("jobs")).await?;
    let text = recorder.handle().render();
    assert!(text.contains("lockwright_takeovers_total 1\n"), "{text}");
    Ok(())
}

/// Each backend reports a lease in its own way. `tests/cli` covers Redis.
#[cfg(all(feature = "etcd", feature = "mysql", feature = "postgres"))]
mod on_servers {
    use support::proxy::Proxy;
    use support::service::Service;
    use support::time::{TEST_TIMEOUT, within};

    use super::*;

    async fn assert_takeover_is_logged(server: Service) -> Result {
        let _collecting = logs::collect();
        let survivor = Client::connect(server.url()).lease(6 * SECOND).await?;
        // If the machine stalls, the lease can end before the waiter has seen it run down.
        within(3 * TEST_TIMEOUT, async {
            while lines_with(MESSAGE).is_empty() {
                let proxy = Proxy::to(server.port());
                let crashed = Client::connect(server.url_at(proxy.port())).name("crashed");
                let _guard = crashed.lease(4 * SECOND).await?.lock("jobs").await?;
                drop(proxy);
                run(survivor.lock("jobs")).await?;
            }
            anyhow::Ok(())
        })
        .await?;
        assert_eq!(lines_with(r#"lock="jobs" holder="crashed-"#).len(), 1);
        Ok(())
    }

    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn redisson() -> Result {
        assert_takeover_is_logged(Service::redisson()).await
    }

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn postgres() -> Result {
        assert_takeover_is_logged(Service::postgres()).await
    }

    #[tokio::test]
    #[ignore = "needs MariaDB"]
    async fn mysql() -> Result {
        assert_takeover_is_logged(Service::mysql()).await
    }

    #[tokio::test]
    #[ignore = "needs etcd"]
    async fn etcd() -> Result {
        assert_takeover_is_logged(Service::etcd()).await
    }
}
