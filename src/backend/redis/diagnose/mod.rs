//! The checks that `lockwright doctor` runs on a Redis deployment.
//!
//! This file asks whether the ACL lets a fair waiter return to its position. The [`storage`], a
//! [`failover`], the Sentinels and the Redisson format have their checks in their own modules.

mod failover;
pub mod storage;

use super::config::ServerConfig;
use super::keys::Keys;
use super::router::Router;
use super::sentinel;
use crate::backend::redisson;
use crate::protocol::{BackendError, Cause, Check};

#[allow(dead_code, reason = "used only by the CLI")]
pub async fn run(router: &Router, keys: &Keys, config: &ServerConfig) -> Vec<Check> {
    let storage = storage::run(router, config).await;
    // The other checks do not apply to a server of a Redlock client.
    if config.voters.is_some() {
        return storage;
    }
    let redisson_locks = redisson::check_for_locks(router, keys.namespace()).await;
    let failover = failover::run(router, config).await;
    let sentinels = sentinel::diagnose(&config.discovery).await;
    let rejoin = check_rejoin(router, keys).await;
    storage
        .into_iter()
        .chain(failover)
        .chain(sentinels)
        .chain(rejoin)
        .chain([redisson_locks])
        .collect()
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
