//! Metric names and values, as exported to Prometheus.

use std::collections::BTreeSet;

use lockwright::Client;
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::time::timeout;

use crate::{MILLI, Result, SECOND};

/// The files in `deploy/` must use exactly the metric names that the library exports.
#[tokio::test]
#[ignore = "needs Redis"]
async fn exported_metrics_match_the_dashboard_and_alerts() -> Result {
    let server = Server::start();
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    // Long enough that a renewal can be late before the lease expires.
    let client = Client::connect(server.url()).lease(5 * SECOND).await?;
    client.lock("a").await?.unlock().await?;
    let exporter = recorder.handle();
    let value = |line: &str| {
        let text = exporter.render();
        text.lines()
            .find_map(|text| text.strip_prefix(line)?.trim().parse::<f64>().ok())
    };
    assert_eq!(value("lockwright_waiting"), Some(0.0));
    assert_eq!(
        value("lockwright_wait_seconds_count{outcome=\"taken\"}"),
        Some(1.0)
    );
    assert_eq!(value("lockwright_hold_seconds_count"), Some(1.0));
    let failure_counters = || {
        let names = [
            "lost_total{reason=\"expired\"}",
            "late_renewals_total",
            "reconnects_total",
        ];
        names.map(|name| value(&format!("lockwright_{name}")))
    };
    assert_eq!(failure_counters(), [Some(0.0); 3]);
    let guard = client.lock("a").await?;
    let mut next = std::pin::pin!(client.lock("a").lock());
    assert!(timeout(MILLI, next.as_mut()).await.is_err());
    assert_eq!(value("lockwright_waiting"), Some(1.0));
    server.signal("STOP");
    with_timeout("the loss notification", guard.lost()).await;
    eventually("all three failure counters", || {
        failure_counters().iter().all(|count| *count >= Some(1.0))
    })
    .await;
    server.signal("CONT");
    // Only a program with a runner exports its counter.
    let _runner = client.lock("job").spawn_loop(SECOND, |_| async { anyhow::Ok(false) })?;
    let text = exporter.render();

    let names = |text: &str| -> BTreeSet<String> {
        let is_name_char = |char: char| char.is_ascii_lowercase() || char == '_';
        let starts = text.match_indices("lockwright_").map(|(at, _)| &text[at..]);
        let names = starts
            .map(|text| text.split(|char| !is_name_char(char)).next().expect("a metric name"));
        let suffixes = ["_bucket", "_count", "_sum"];
        names
            .map(|name| {
                suffixes
                    .iter()
                    .fold(name, |name, suffix| name.trim_end_matches(suffix))
                    .to_owned()
            })
            .collect()
    };
    let (dashboard, alerts) = (
        include_str!("../../deploy/grafana.json"),
        include_str!("../../deploy/alerts.yml"),
    );
    assert_eq!(names(&(dashboard.to_owned() + alerts)), names(&text));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn cache_counts_lookups_and_invalidations_but_no_lost_lock() -> Result {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let client = Client::connect("memory://").await?;
    let cache = client.cache("c", 3).max_age(60 * SECOND);
    let get = |key| cache.get_with(key, || async { anyhow::Ok(1) });
    for key in ["evicted", "written", "revoked", "removed", "removed"] {
        get(key).await?;
    }
    cache.write("written").await?.unlock().await?;
    client.force_release(&client.inspect("c:revoked").await?[0]).await?;
    cache.invalidate_locally("removed");
    get("old").await?;
    tokio::time::sleep(61 * SECOND).await;
    get("old").await?;

    let text = recorder.handle().render();
    let invalidations = ["write", "lost", "max_age", "manual", "evicted"]
        .map(|reason| format!(r#"cache_invalidations_total{{cache="c",reason="{reason}"}} 1"#));
    let others = [
        r#"cache_hits_total{cache="c"} 1"#,
        r#"cache_misses_total{cache="c"} 6"#,
        r#"lost_total{reason="forgotten"} 0"#,
        r#"lost_total{reason="unconfirmed"} 0"#,
    ];
    for line in others.map(String::from).into_iter().chain(invalidations) {
        assert!(
            text.contains(&format!("lockwright_{line}\n")),
            "{line}: {text}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn cache_label_has_no_control_characters() -> Result {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let client = Client::connect("memory://").await?;
    client.cache("é\r\x1b[2J", 1).get_with("a", || async { anyhow::Ok(1) }).await?;
    let text = recorder.handle().render();
    assert!(
        text.contains("cache=\"é") && text.contains("u{1b}[2J"),
        "{text}"
    );
    assert!(!text.contains(['\r', '\x1b']), "{text:?}");
    Ok(())
}
