//! The Cargo features of the latest release, and the versions of other crates that they admit.

const MANIFEST: &str = include_str!("../../Cargo.toml");

const RELEASED_FEATURES: &str = "any-tls cli clokwerk cron deadpool-postgres-0_14 driver etcd fred metrics \
    mysql network postgres prometheus redis sea-orm-1 sea-orm-2 sqlx-postgres-0_8 sqlx-postgres-0_9 tls \
    tls-aws-lc-rs zookeeper";

/// Returns what `feature` enables, as the manifest spells it.
fn definition(feature: &str) -> Option<&'static str> {
    let (_, section) = MANIFEST.split_once("\n[features]")?;
    let (section, _) = section.split_once("\n[")?;
    let (_, rest) = section.split_once(&format!("\n{feature} = ["))?;
    Some(rest.split_once(']')?.0)
}

#[test]
fn released_features_exist() {
    for feature in RELEASED_FEATURES.split(' ') {
        assert!(definition(feature).is_some(), "{feature} was removed");
    }
    assert_eq!(definition("unknown"), None);
}

/// An application sees the metrics only if its exporter uses the same series of that crate.
#[test]
fn manifest_admits_metrics_0_24_and_0_25() {
    let (_, rest) = MANIFEST.split_once("\nmetrics = { version = \">=0.24, <0.").expect("a range");
    let (first_excluded, _) = rest.split_once('"').expect("the end of the range");
    assert!(first_excluded.parse::<u32>().expect("a minor version") > 25);
}

/// A pool of another series is another type, which `transaction` would not accept.
#[test]
fn sqlx_features_keep_their_series() {
    for (suffix, series) in [("0_8", "0.8"), ("0_9", "0.9")] {
        let enabled = definition(&format!("sqlx-postgres-{suffix}")).expect("the feature");
        assert!(enabled.contains(&format!("\"dep:sqlx_{suffix}\"")));
        let dependency = format!("\nsqlx_{suffix} = {{ package = \"sqlx\", version = \"{series}");
        assert!(MANIFEST.contains(&dependency), "{dependency}");
    }
}

#[test]
fn deadpool_features_keep_their_series() {
    for (suffix, series) in [("0_14", "0.14"), ("0_15", "0.15")] {
        let enabled = definition(&format!("deadpool-postgres-{suffix}")).expect("the feature");
        assert!(enabled.contains(&format!("\"dep:deadpool_postgres_{suffix}\"")));
        let package = format!("package = \"deadpool-postgres\", version = \"{series}");
        let dependency = format!("\ndeadpool_postgres_{suffix} = {{ {package}");
        assert!(MANIFEST.contains(&dependency), "{dependency}");
    }
}
