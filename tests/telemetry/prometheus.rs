//! The Grafana dashboard queries and alert rules in `deploy/`.

use serde_json::json;

use crate::Result;

/// Dashboard queries are wrapped in recording rules so that `promtool` can validate them.
#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_dashboard_and_alerts() -> Result {
    let queries = include_str!("../../deploy/grafana.json").split("\"expr\": ").skip(1);
    let rules = queries.enumerate().map(|(number, rest)| {
        let text = rest
            .lines()
            .next()
            .expect("a query string")
            .trim_end_matches(',')
            .replace("$__rate_interval", "5m");
        format!("\n  - record: query_{number}\n    expr: {text}") // JSON is valid YAML
    });
    let file = tempfile::NamedTempFile::new()?;
    let rules: Vec<_> = rules.collect();
    assert!(!rules.is_empty(), "the dashboard should have queries");
    std::fs::write(
        &file,
        format!("groups:\n- name: dashboard\n  rules:{}\n", rules.concat()),
    )?;
    for (path, count) in [
        (file.path(), rules.len()),
        ("deploy/alerts.yml".as_ref(), 6),
    ] {
        let output = std::process::Command::new("promtool")
            .args(["check", "rules"])
            .arg(path)
            .output()?;
        let text =
            String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && text.contains(&format!("{count} rules found")),
            "{text}"
        );
    }
    Ok(())
}

/// In each case, waits are short for 70 minutes, and then take several seconds.
#[test]
#[ignore = "needs promtool"]
fn latency_alert_fires_with_and_without_buckets() -> Result {
    let series = |name: &str, values| json!({ "series": format!("lockwright_wait_seconds{name}"), "values": values });
    let summary = vec![series(r#"{job="a",quantile="0.9"}"#, "0.1x70 5x30")];
    let histogram = vec![
        series(r#"_bucket{job="a",le="0.1"}"#, "0+9x70 630x30"),
        series(r#"_bucket{job="a",le="10"}"#, "0+9x101"),
        series(r#"_bucket{job="a",le="+Inf"}"#, "0+9x101"),
    ];
    let firing = |time, count| {
        json!({
            "expr": r#"count(ALERTS{alertname="LockWaitsGrow",alertstate="firing"}) or vector(0)"#,
            "eval_time": time,
            "exp_samples": [{ "labels": "{}", "value": count }],
        })
    };
    let tests = [summary, histogram].map(|input| {
        json!({ "interval": "1m", "input_series": input, "promql_expr_test": [firing("70m", 0), firing("95m", 1)] })
    });
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/alerts.yml");
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(
        &file,
        json!({ "rule_files": [rules], "tests": tests }).to_string(),
    )?;
    let output = std::process::Command::new("promtool")
        .args(["test", "rules"])
        .arg(file.path())
        .output()?;
    assert!(output.status.success(), "{output:?}");
    Ok(())
}
