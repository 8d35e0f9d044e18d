//! Tells `lockwright doctor` which row of the manual's partition table applies to a deployment.

use super::config::ServerConfig;
use crate::protocol::{Check, ServerInfo};
use crate::url::Topology;

/// The rows, from the safest to the least safe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Row {
    NoReplicas,
    EveryReplica,
    SomeReplicas,
    Cluster,
    MinReplicas,
    Unprotected,
    Endpoint,
}

impl Row {
    /// `required` is the URL option `replicas`, and `info` is a primary's reply to `INFO`. Returns
    /// `None` if that does not count the replicas.
    fn of(info: &str, required: u8, topology: Topology) -> Option<Self> {
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
        Some(match field("connected_slaves:")?.parse::<u32>().ok()? {
            0 if required == 0 => Self::NoReplicas,
            count if count <= required.into() => Self::EveryReplica,
            _ if required > 0 => Self::SomeReplicas,
            _ if topology == Topology::Cluster => Self::Cluster,
            _ if topology == Topology::Standalone => Self::Endpoint,
            // Redis reports this field only if min-replicas-to-write is set.
            _ if field("min_slaves_good_slaves:").is_some() => Self::MinReplicas,
            _ => Self::Unprotected,
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::NoReplicas => "No replicas",
            Self::EveryReplica => "`replicas` counts every replica",
            Self::SomeReplicas => "`replicas` counts some replicas",
            Self::Cluster => "Cluster without `replicas`",
            Self::MinReplicas => "Sentinel with `min-replicas-to-write`",
            Self::Unprotected => "Sentinel with neither",
            Self::Endpoint => "A primary behind a name or proxy",
        }
    }

    fn check(self) -> Check {
        let row = format!("row \"{}\" in docs/backends/redis.md", self.name());
        let duration = match self {
            Self::NoReplicas | Self::EveryReplica => {
                return Check::Passed(format!(
                    "partitions: cannot cause two holders, provided that every replica is \
                     connected now, and that no proxy hides one ({row})"
                ));
            }
            Self::SomeReplicas => "if a replica is cut off together with the primary",
            Self::Cluster => "for about cluster-node-timeout plus a lease",
            Self::MinReplicas => "for about min-replicas-max-lag plus a lease",
            Self::Unprotected => "for as long as a client reaches only the old primary",
            Self::Endpoint => "for as long as a client stays connected to the old primary",
        };
        Check::Warning(format!(
            "partitions: can cause two holders {duration} ({row}; use fencing, or set the URL \
             option `replicas` to the number of replicas)"
        ))
    }
}

/// Reports the least safe row of any primary. Returns `None` if none has replied.
pub fn check(config: &ServerConfig, primaries: &[ServerInfo]) -> Option<Check> {
    let reports = primaries.iter().filter_map(|primary| primary.report.as_ref().ok());
    reports
        .filter_map(|info| Row::of(info, config.replicas, config.discovery.topology()))
        .max()
        .map(Row::check)
}

#[cfg(test)]
mod tests {
    use super::Topology::{Cluster, Sentinel, Standalone};
    use super::*;

    #[test]
    fn each_deployment_gets_a_row_that_the_manual_has() {
        let manual = include_str!("../../../docs/backends/redis.md");
        let two = "role:master\r\nconnected_slaves:2\r\n";
        let guarded = &format!("{two}min_slaves_good_slaves:2\r\n");
        for (row, expected) in [
            (
                Row::of("connected_slaves:0\r\n", 0, Cluster),
                Row::NoReplicas,
            ),
            (Row::of(two, 2, Sentinel), Row::EveryReplica),
            (Row::of(two, 1, Cluster), Row::SomeReplicas),
            (Row::of(guarded, 0, Cluster), Row::Cluster),
            (Row::of(guarded, 0, Sentinel), Row::MinReplicas),
            (Row::of(two, 0, Sentinel), Row::Unprotected),
            (Row::of(two, 0, Standalone), Row::Endpoint),
            (Row::of(guarded, 0, Standalone), Row::Endpoint),
        ] {
            assert_eq!(row, Some(expected));
            assert!(
                manual.contains(&format!("\n| {} |", expected.name())),
                "{row:?}"
            );
        }
        assert_eq!(Row::of("role:master\r\n", 0, Sentinel), None);
    }
}
