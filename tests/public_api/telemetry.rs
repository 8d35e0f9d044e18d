//! Metrics and log fields.

use support::logs;
use support::time::with_timeout_after;

use super::*;

pub const TELEMETRY: &str = "lockwright::telemetry:";

/// Waits until this thread has logged a warning that contains all the `parts`.
pub async fn warning_with(parts: &[&str]) {
    let is_expected =
        |line: &String| line.starts_with("WARN") && parts.iter().all(|it| line.contains(it));
    let logged = async {
        while !logs::thread_lines().iter().any(is_expected) {
            sleep(SHORT).await;
        }
    };
    // A stall can cause a reconnect, after which a condition has to last for its full time again.
    with_timeout_after(&format!("a warning with {parts:?}"), 3 * LEASE, logged).await;
}

async fn take_over(backend: &str) -> TestResult {
    let crashed = connect_as(backend, "crashed").await?;
    let _guard = crashed.lock("jobs").await?;
    crashed.faults()?.start_outage();
    connect_as(backend, "survivor").await?.lock("jobs").call(async |_| Ok(())).await
}

#[tokio::test(start_paused = true)]
async fn takeover_keeps_its_log_fields() -> TestResult {
    let _collecting = logs::collect();
    take_over("logged").await?;
    let parts = [
        "WARN lockwright::telemetry:",
        r#" lock="jobs""#,
        r#" holder="crashed-"#,
    ];
    let lines = logs::thread_lines();
    assert!(
        lines.iter().any(|line| parts.iter().all(|it| line.contains(it))),
        "{lines:?}"
    );
    Ok(())
}

#[cfg(feature = "prometheus")]
#[tokio::test(start_paused = true)]
async fn takeover_keeps_its_metric() -> TestResult {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    take_over("counted").await?;
    let text = recorder.handle().render();
    assert!(text.contains("lockwright_takeovers_total 1\n"), "{text}");
    Ok(())
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn deadlock_is_logged_under_an_acl_that_lists_names() -> TestResult {
    use support::{server::Server, time::eventually};
    use tokio::sync::Barrier;

    let (server, _collecting) = (Server::start(), logs::collect());
    let acl = "ACL SETUSER default resetkeys ~lockwright:{app* ~lockwright:{lockwright:*";
    server.connection().ok(&Vec::from_iter(acl.split(' ')));
    let both_hold = Arc::new(Barrier::new(2));
    for (outer, inner) in [("app-x", "app-y"), ("app-y", "app-x")] {
        let client = Client::connect(server.url()).name("app").await?;
        let (inner, both_hold) = (client.lock(inner), both_hold.clone());
        tokio::spawn(client.lock(outer).call(move |_| async move {
            both_hold.wait().await;
            inner.call(|_| ready(Ok::<_, LockError>(()))).await
        }));
    }
    let parts = ["possible deadlock", r#"lock="app-"#, r#"held="app-"#];
    let is_warning = |line: &String| parts.iter().all(|part| line.contains(part));
    eventually("the warning", || {
        logs::thread_lines().iter().any(is_warning)
    })
    .await;
    Ok(())
}

#[cfg(feature = "prometheus")]
#[tokio::test(start_paused = true)]
async fn value_that_is_too_old_counts_as_removed_once_it_is_replaced() -> TestResult {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let cache = connect("replaced").await?.cache::<u8>("prices", 1).max_age(SHORT);
    cache.get("ink", load(1)).await?;
    sleep(2 * SHORT).await;
    cache.get("ink", load(2)).await?;
    let text = recorder.handle().render();
    let series = r#"lockwright_cache_invalidations_total{cache="prices",reason="max_age"} 1"#;
    assert!(text.lines().any(|line| line == series), "{text}");
    Ok(())
}

/// Starts one refresh with each outcome.
async fn refresh(backend: &str) -> TestResult {
    let cache = connect(backend).await?.cache::<u8>("prices", 8).refresh_after(LONG);
    for key in ["failed", "loaded", "skipped"] {
        cache.get(key, load(1)).await?;
    }
    sleep(LONG).await;
    cache.get_with("failed", || ready(Err(LockError::Lost))).await?;
    cache.get_with("loaded", || load(2)).await?;
    cache.get_with("skipped", || load(2)).await?;
    cache.invalidate_locally("skipped");
    sleep(SHORT).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failed_refresh_keeps_its_log_fields() -> TestResult {
    let _collecting = logs::collect();
    refresh("logged-refresh").await?;
    warning_with(&[
        TELEMETRY,
        r#" lock="prices:failed""#,
        " failure=",
        " count=1",
    ])
    .await;
    Ok(())
}

#[cfg(feature = "prometheus")]
#[tokio::test(start_paused = true)]
async fn refreshes_keep_their_metric() -> TestResult {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    refresh("counted-refresh").await?;
    let text = recorder.handle().render();
    for outcome in ["failed", "loaded", "skipped"] {
        let series =
            format!(r#"lockwright_cache_refreshes_total{{cache="prices",outcome="{outcome}"}} 1"#);
        assert!(text.lines().any(|line| line == series), "{text}");
    }
    Ok(())
}

#[cfg(all(feature = "driver", feature = "prometheus"))]
#[tokio::test]
#[ignore = "needs Redis"]
async fn cache_window_keeps_its_gauges() -> TestResult {
    let server = support::server::Server::start();
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let client = Client::connect(server.url()).await?;
    client.cache("prices", 1).get("ink", load(1)).await?;
    let text = recorder.handle().render();
    for name in [
        "lockwright_cache_window_limit",
        "lockwright_cache_window_waiting",
    ] {
        assert!(
            text.contains(&format!("# TYPE {name} gauge\n{name} ")),
            "{text}"
        );
    }
    Ok(())
}

/// Two callers keep asking for more keys than the largest window admits.
#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn lasting_backlog_keeps_its_log_fields() -> TestResult {
    let server = support::server::Server::start();
    let link = support::slow_link::SlowLink::to(server.port());
    let _collecting = logs::collect();
    let client = Client::connect(link.url() + "?lease=5m").await?;
    let cache = client.cache::<u8>("prices", 1).keyed::<u32>();
    cache.get(&0, load(1)).await?;
    link.set_round_trip(7 * SHORT);
    for caller in 0..2 {
        let cache = cache.clone();
        tokio::spawn(async move {
            for start in (caller * 5000..).step_by(10_000) {
                let none = |_| ready(Ok::<_, LockError>([]));
                let _ = cache.get_many_with(start..start + 5000, none).await;
            }
        });
    }
    warning_with(&[TELEMETRY, " limit=", " waiting="]).await;
    Ok(())
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn sentinel_warnings_keep_their_log_fields() -> TestResult {
    use support::{proxy::Proxy, sentinel::Sentinel, server::Server};

    let address = |port| format!("127.0.0.1:{port}");
    let url = |ports: [u16; 3]| format!("redis-sentinel://{}/main", ports.map(address).join(","));
    let (primary, other) = (Server::start(), Server::start());
    let [first, second, stray] = [&primary, &primary, &other]
        .map(|server| Sentinel::start(&format!("127.0.0.1 {}", server.port()), ""));
    let down = [&second, &stray].map(|sentinel| Proxy::to(sentinel.port()));
    down.iter().for_each(|proxy| proxy.refuse(true));

    let _collecting = logs::collect();
    let _outvoting = Client::connect(url([first.port(), second.port(), stray.port()])).await?;
    let _isolated = Client::connect(url([first.port(), down[0].port(), down[1].port()])).await?;
    warning_with(&[
        &format!(" sentinel={}", address(stray.port())),
        &format!(" named={}", address(other.port())),
        &format!(" primary={}", address(primary.port())),
    ])
    .await;
    warning_with(&[" reachable=1", " listed=3", " failure="]).await;
    Ok(())
}
