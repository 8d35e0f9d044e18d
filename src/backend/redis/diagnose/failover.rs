//! The checks of `lockwright doctor` on what a failover does to locks.

use std::time::Duration;

use crate::backend::redis::config::{Discovery, ServerConfig};
use crate::backend::redis::connection::Connection;
use crate::backend::redis::lineage::{INFO_REPLICATION, Replication};
use crate::backend::redis::router::Router;
use crate::backend::redis::sentinel;
use crate::protocol::timing::MIN_PROMOTION_DELAY;
use crate::protocol::{BackendError, Check};
use crate::runtime::join_all;

/// The rows of the manual's failover table that a client can tell apart, from the safest to the least safe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Row {
    NoReplicas,
    EveryReplica,
    Default,
    Hidden,
}

/// Reports the least safe [`Row`] of any primary, and whether a promotion can come too soon for it.
pub async fn run(router: &Router, config: &ServerConfig) -> Vec<Check> {
    let nodes = router.nodes();
    let replies = join_all(nodes.iter().map(|node| node.send(INFO_REPLICATION))).await;
    let rows = replies.into_iter().filter_map(|reply| match reply {
        Ok(info) => Some(Row::of(
            &Replication::parse(&info.concat()),
            config.replicas,
        )),
        Err(BackendError::Permanent(_)) => Some(Row::Hidden),
        Err(BackendError::Transient(_)) => None,
    });
    let Some(row) = rows.max() else {
        return Vec::new();
    };
    let delay = match &config.discovery {
        _ if row != Row::Default => None,
        Discovery::Direct => Some(Check::Passed(format!(
            "promotion delay: not reported, so {MIN_PROMOTION_DELAY:?} or more is assumed"
        ))),
        Discovery::Sentinel(sentinels) => Some(check_delay(
            "down-after-milliseconds",
            sentinel::shortest_down_after(sentinels).await,
        )),
        Discovery::Cluster { .. } => {
            let timeouts = join_all(nodes.iter().map(|node| node_timeout(node))).await;
            Some(check_delay(
                "cluster-node-timeout",
                timeouts.into_iter().flatten().min(),
            ))
        }
    };
    [row.check(&config.discovery)].into_iter().chain(delay).collect()
}

impl Row {
    /// `awaited` is the URL option `replicas`.
    fn of(replication: &Replication, awaited: u8) -> Self {
        match replication.replica_count() {
            None => Self::Hidden,
            Some(0) if awaited == 0 => Self::NoReplicas,
            Some(count) if count <= usize::from(awaited) => Self::EveryReplica,
            Some(_) => Self::Default,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::NoReplicas => "No replicas",
            Self::EveryReplica => "`replicas` counts every replica",
            Self::Default => "Replicas, with the default URL",
            Self::Hidden => "Hidden replicas",
        }
    }

    fn check(self, discovery: &Discovery) -> Check {
        let row = format!("row \"{}\" in docs/backends/redis.md", self.name());
        let condition = match (self, discovery) {
            (Self::Hidden, _) => {
                return Check::Warning(format!(
                    "replicas: hidden, so if there are any, an old primary that stays alive can admit \
                     a second holder and serve stale values ({row}; allow INFO replication if you \
                     can, or else use fencing)"
                ));
            }
            (Self::NoReplicas, _) => "none is connected, and no proxy hides one",
            (Self::EveryReplica, _) => "all of them are connected now",
            (Self::Default, Discovery::Direct) => "the host name leads all clients to one primary",
            (Self::Default, Discovery::Sentinel(_)) => "the Sentinels perform it",
            (Self::Default, Discovery::Cluster { .. }) => "the other primaries vote on it",
        };
        Check::Passed(format!(
            "replicas: a failover admits no second holder, provided that {condition} ({row})"
        ))
    }
}

fn check_delay(setting: &str, delay: Option<Duration>) -> Check {
    let minimum = MIN_PROMOTION_DELAY.as_millis();
    match delay.map(|it| it.as_millis()) {
        Some(millis) if millis >= minimum => {
            Check::Passed(format!("promotion delay: {setting} is {millis}"))
        }
        Some(millis) => Check::Failed(format!(
            "promotion delay: {setting} is {millis}, so a new primary can grant a lock before its \
             holder has given it up (set it to {minimum} or more)"
        )),
        None => Check::Warning(format!(
            "promotion delay: not reported (check that {setting} is {minimum} or more)"
        )),
    }
}

async fn node_timeout(node: &Connection) -> Option<Duration> {
    let reply = node.send(&["CONFIG", "GET", "cluster-node-timeout"]).await.ok()?;
    Some(Duration::from_millis(reply.get(1)?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_deployment_gets_a_row_that_the_manual_has() {
        let manual = include_str!("../../../../docs/backends/redis.md");
        let replica = "slave0:ip=0.0.0.0,port=0,state=online,offset=0,lag=0\n";
        let primary = |replicas: usize| {
            format!(
                "role:master\n{}master_replid:a\nmaster_replid2:0\nmaster_repl_offset:0\n\
                 second_repl_offset:-1\nrepl_backlog_active:1\n",
                replica.repeat(replicas)
            )
        };
        for (info, awaited, expected) in [
            (primary(0), 0, Row::NoReplicas),
            (primary(2), 2, Row::EveryReplica),
            (primary(2), 1, Row::Default),
            (primary(1), 0, Row::Default),
            // Azure Managed Redis reports a placeholder, and no offsets.
            (format!("role:master\n{replica}"), 0, Row::Hidden),
        ] {
            assert_eq!(Row::of(&Replication::parse(&info), awaited), expected);
            assert!(
                manual.contains(&format!("\n| {} |", expected.name())),
                "{expected:?}"
            );
        }
    }
}
