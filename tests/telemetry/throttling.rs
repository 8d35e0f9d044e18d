//! A backlog of cache lookups is visible, and `min_cache_window` prevents it.

use std::future::ready;
use std::ops::Range;

use lockwright::{Cache, Client, Config, ConnectError};
use serde_json::json;
use support::logs;
use support::server::Server;
use support::slow_link::SlowLink;
use support::time::with_timeout_after;
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND, lines_with};

async fn page(cache: Cache<()>, keys: Range<usize>) -> Result {
    let load = |keys: Vec<String>| ready(anyhow::Ok(keys.into_iter().map(|key| (key, ()))));
    cache.get_many_with(keys.map(|key| key.to_string()), load).await?;
    Ok(())
}

/// Two callers keep asking for more keys than the largest window admits, whether or not their pages fail.
#[tokio::test]
#[ignore = "needs Redis"]
async fn lasting_backlog_logs_a_warning_that_names_the_setting() -> Result {
    let server = Server::start();
    let link = SlowLink::to(server.port());
    let _collecting = logs::collect();
    let cache = Client::connect(link.url() + "?lease=5m").await?.cache("c", 10);
    page(cache.clone(), 0..1).await?;
    link.set_round_trip(700 * MILLI);
    for caller in 0..2 {
        let cache = cache.clone();
        tokio::spawn(async move {
            for start in (caller * 5000..).step_by(10_000) {
                let _ = page(cache.clone(), start..start + 5000).await;
            }
        });
    }
    // A stall can cause a reconnect, after which the backlog has to last another 10 s.
    with_timeout_after("the warning", 30 * SECOND, async {
        while lines_with("being throttled").is_empty() {
            sleep(100 * MILLI).await;
        }
    })
    .await;
    let warnings = lines_with("being throttled");
    let parts = ["WARN", "`min_cache_window`", "limit=", "waiting="];
    assert!(
        matches!(&warnings[..], [line] if parts.iter().all(|part| line.contains(part))),
        "{warnings:?}"
    );
    Ok(())
}

#[cfg(feature = "prometheus")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn gauges_show_the_limit_and_the_waiting_lookups() -> Result {
    use support::time::eventually;

    let server = Server::start();
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let gauges = || {
        let text = recorder.handle().render();
        ["limit", "waiting"].map(|name| {
            let name = format!("lockwright_cache_window_{name} ");
            text.lines().find_map(|line| line.strip_prefix(&name)?.parse::<u32>().ok())
        })
    };
    let url = |options| format!("{}?lease=5m{options}", server.url());
    let file: Config = serde_json::from_value(json!({ "url": url(""), "min_cache_window": 40 }))?;
    for connect in [
        Client::connect(url("&min_cache_window=40")),
        Client::connect(url("&min_cache_window=8")).min_cache_window(40),
        file.connect(),
    ] {
        let client = connect.await?;
        let cache = client.cache("c", 1000).lease(300 * SECOND);
        page(cache.clone(), 0..1).await?;
        server.signal("STOP");
        // The size of a burst depends on the round trip, but is always below this many keys.
        let pages = (1..=5).map(|number| page(cache.clone(), 900 * number..900 * (number + 1)));
        let lookups = tokio::spawn(futures_util::future::try_join_all(pages));
        eventually("misses to wait", || {
            matches!(gauges(), [Some(40), Some(1..=4460)])
        })
        .await;
        server.signal("CONT");
        lookups.await??;
        client.close().await;
        drop((client, cache));
        eventually("the closed client to leave the gauges", || {
            gauges() == [Some(0); 2]
        })
        .await;
    }
    Ok(())
}

#[tokio::test]
async fn invalid_minimum_is_refused_with_its_range() {
    for connect in [
        Client::connect("memory://?min_cache_window=many"),
        Client::connect("memory://?min_cache_window=1"),
        Client::connect("memory://").min_cache_window(4097),
        serde_json::from_value::<Config>(json!({ "url": "memory://", "min_cache_window": "0" }))
            .unwrap()
            .connect(),
    ] {
        let error = connect.await.unwrap_err();
        let message = error.to_string();
        assert!(matches!(error, ConnectError::Invalid(_)), "{message}");
        assert!(message.contains("min_cache_window") && message.contains("from 2 to 4096"));
    }
}
