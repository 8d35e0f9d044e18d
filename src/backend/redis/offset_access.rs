//! Checks whether the servers let a client tell which writes a failover has lost.

use super::config::Discovery;
use super::lineage::{INFO_REPLICATION, Replication};
use super::router::Router;
use crate::protocol::{BackendError, Check};
use crate::runtime::join_all;

/// Returns `None` if no primary has replied.
pub async fn check(router: &Router, discovery: &Discovery) -> Option<Check> {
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
