//! The Cargo features of the released builds, and the versions of `metrics` that they admit.

const MANIFEST: &str = include_str!("../../Cargo.toml");

const RELEASED_FEATURES: &str = "any-tls cli clokwerk driver etcd fred metrics mysql network postgres \
    prometheus redis tls tls-aws-lc-rs zookeeper";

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
