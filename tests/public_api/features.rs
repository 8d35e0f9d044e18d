//! The Cargo features of the released builds.

const MANIFEST: &str = include_str!("../../Cargo.toml");

/// Returns what `feature` enables, as the manifest spells it.
fn definition(feature: &str) -> Option<&'static str> {
    let (_, section) = MANIFEST.split_once("\n[features]")?;
    let (section, _) = section.split_once("\n[")?;
    let (_, rest) = section.split_once(&format!("\n{feature} = ["))?;
    Some(rest.split_once(']')?.0)
}

#[test]
fn released_features_exist() {
    let v0_1_0_first = "redis fred driver tls postgres metrics prometheus etcd zookeeper cli";
    let v0_1_0 = "mysql network";
    let v0_1_1 = "tls-aws-lc-rs any-tls clokwerk";
    for feature in [v0_1_0_first, v0_1_0, v0_1_1].join(" ").split(' ') {
        assert!(definition(feature).is_some(), "{feature} was removed");
    }
    assert_eq!(definition("unknown"), None);
}
