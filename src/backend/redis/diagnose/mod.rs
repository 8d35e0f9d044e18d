//! The checks that `lockwright doctor` runs on a Redis deployment.
//!
//! They tell what a partition can do, whether a client can see which writes a failover has lost, and
//! whether the ACL lets a fair waiter return to its position. The [`storage`], the Sentinels
//! and the Redisson format have their checks in their own modules.

pub mod storage;

use super::config::{Discovery, ServerConfig};
use super::keys::Keys;
use super::lineage::{INFO_REPLICATION, Replication};
use super::router::Router;
use super::sentinel;
use crate::backend::redisson;
use crate::protocol::{BackendError, Cause, Check, ServerInfo};
use crate::runtime::join_all;
use crate::url::Topology;

#[allow(dead_code, reason = "used only by the CLI")]
pub async fn run(router: &Router, keys: &Keys, config: &ServerConfig) -> Vec<Check> {
    let storage = storage::run(router, config).await;
    // The other checks do not apply to a server of a Redlock client.
    if config.voters.is_some() {
        return storage;
    }
    let redisson_locks = redisson::check_for_locks(router, keys.namespace()).await;
    let partitions = check_partitions(config, &router.server_info().await);
    let sentinels = sentinel::diagnose(&config.discovery).await;
    let rejoin = check_rejoin(router, keys).await;
    let offsets = check_offsets(router, &config.discovery).await;
    storage
        .into_iter()
        .chain(partitions)
        .chain(offsets)
        .chain(sentinels)
        .chain(rejoin)
        .chain([redisson_locks])
        .collect()
}

/// Reports the least safe [`Row`] of any primary. Returns `None` if none has replied.
fn check_partitions(config: &ServerConfig, primaries: &[ServerInfo]) -> Option<Check> {
    let reports = primaries.iter().filter_map(|primary| primary.report.as_ref().ok());
    reports
        .filter_map(|info| Row::of(info, config.replicas, config.discovery.topology()))
        .max()
        .map(Row::check)
}

/// The rows of the manual's partition table, from the safest to the least safe.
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
            count if count <= u32::from(required) => Self::EveryReplica,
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

/// Checks whether the servers let a client tell which writes a failover has lost. Returns `None` if
/// no primary has replied.
async fn check_offsets(router: &Router, discovery: &Discovery) -> Option<Check> {
    let nodes = router.nodes();
    let replies = join_all(nodes.iter().map(|node| node.send(INFO_REPLICATION))).await;
    let replies = Vec::from_iter(replies.into_iter().filter_map(|reply| match reply {
        Ok(info) => Some(Replication::parse(&info.concat())),
        Err(BackendError::Permanent(_)) => Some(Replication::Hidden),
        Err(BackendError::Transient(_)) => None,
    }));
    if replies.contains(&Replication::Hidden) {
        let effect = match discovery {
            Discovery::Direct => "can leave cached values stale until their next write or max_age",
            _ => "makes each writer repeat all its invalidations, which slows caches down",
        };
        return Some(Check::Warning(format!(
            "replication offsets: hidden, so a failover {effect} (allow INFO replication if you \
             can, and give each cache a max_age)"
        )));
    }
    let verdict = if replies.iter().any(|it| matches!(it, Replication::Primary(_))) {
        "visible, so a cache's writers can tell what a failover has lost"
    } else {
        "none, because the server reports no replica; if it hides one, give each cache a max_age"
    };
    (!replies.is_empty()).then(|| Check::Passed(format!("replication offsets: {verdict}")))
}

/// Returns a warning if the server refuses `LINSERT`. The script tolerates that, but cannot return a
/// fair waiter to its position then.
async fn check_rejoin(router: &Router, keys: &Keys) -> Option<Check> {
    // An ACL that lists lock names has to admit this one for the other checks too.
    let queue = keys.queue("lockwright-doctor");
    // No queue has an empty entry, so this changes nothing.
    let insert = router.read(&queue, &["LINSERT", &queue, "BEFORE", "", ""]).await;
    // If this fails too, the ACL denies the key rather than the command.
    let read = router.read(&queue, &["LINDEX", &queue, "0"]).await;
    (insert.is_err_and(is_denial) && !read.is_err_and(is_denial)).then(|| {
        Check::Warning(
            "fair queues: this user may not run LINSERT, so a fair waiter can lose its position in \
             an outage (add the ACL rule +linsert)"
                .to_owned(),
        )
    })
}

fn is_denial(error: BackendError) -> bool {
    matches!(error.cause(), Cause::Denied | Cause::UnknownCommand)
}

#[cfg(test)]
mod tests {
    use super::Topology::{Cluster, Sentinel, Standalone};
    use super::*;

    #[test]
    fn each_deployment_gets_a_row_that_the_manual_has() {
        let manual = include_str!("../../../../docs/backends/redis.md");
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
