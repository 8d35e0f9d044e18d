//! The syntax of the Grafana dashboard queries and alert rules in `deploy/`.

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
