//! Tells `lockwright doctor` which row of the manual's partition table applies to a deployment.

use super::config::{Discovery, ServerConfig};
use crate::protocol::{Check, ServerInfo};

/// The rows, from the safest to the least safe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Row {
    NoReplicas,
    EveryReplica,
    SomeReplicas,
    Cluster,
    MinReplicas,
    Unprotected,
}

impl Row {
    /// `required` is the URL option `replicas`, and `info` is a primary's reply to `INFO`. Returns
    /// `None` if that does not count the replicas.
    fn of(info: &str, required: u8, is_cluster: bool) -> Option<Self> {
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
        Some(match field("connected_slaves:")?.parse::<u32>().ok()? {
            0 if required == 0 => Self::NoReplicas,
            count if count <= required.into() => Self::EveryReplica,
            _ if required > 0 => Self::SomeReplicas,
            _ if is_cluster => Self::Cluster,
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
        }
    }

    fn check(self) -> Check {
        let row = format!("row \"{}\" in docs/backends/redis.md", self.name());
        let duration = match self {
            Self::NoReplicas | Self::EveryReplica => {
                return Check::Passed(format!(
                    "partitions: cannot cause two holders, provided that every replica is \
                     connected now ({row})"
                ));
            }
            Self::SomeReplicas => "if a replica is cut off together with the primary",
            Self::Cluster => "for about cluster-node-timeout plus a lease",
            Self::MinReplicas => "for about min-replicas-max-lag plus a lease",
            Self::Unprotected => "for as long as a client reaches only the old primary",
        };
        Check::Warning(format!(
            "partitions: can cause two holders {duration} ({row}; use fencing, or set the URL \
             option `replicas` to the number of replicas)"
        ))
    }
}

/// Reports the least safe row of any primary. Returns `None` if none has replied.
pub fn check(config: &ServerConfig, primaries: &[ServerInfo]) -> Option<Check> {
    let is_cluster = matches!(config.discovery, Discovery::Cluster { .. });
    let reports = primaries.iter().filter_map(|primary| primary.report.as_ref().ok());
    reports
        .filter_map(|info| Row::of(info, config.replicas, is_cluster))
        .max()
        .map(Row::check)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_deployment_gets_a_row_that_the_manual_has() {
        let manual = include_str!("../../../docs/backends/redis.md");
        let two = "role:master\r\nconnected_slaves:2\r\n";
        let guarded = &format!("{two}min_slaves_good_slaves:2\r\n");
        for (row, expected) in [
            (Row::of("connected_slaves:0\r\n", 0, true), Row::NoReplicas),
            (Row::of(two, 2, false), Row::EveryReplica),
            (Row::of(two, 1, true), Row::SomeReplicas),
            (Row::of(guarded, 0, true), Row::Cluster),
            (Row::of(guarded, 0, false), Row::MinReplicas),
            (Row::of(two, 0, false), Row::Unprotected),
        ] {
            assert_eq!(row, Some(expected));
            assert!(
                manual.contains(&format!("\n| {} |", expected.name())),
                "{row:?}"
            );
        }
        assert_eq!(Row::of("role:master\r\n", 0, false), None);
    }
}
