//! Checks whether the ACL lets a fair waiter return to its position.

use super::keys::Keys;
use super::router::Router;
use crate::protocol::{BackendError, Cause, Check};

/// Returns a warning if the server refuses `LINSERT`, which the script tolerates.
pub async fn check(router: &Router, keys: &Keys) -> Option<Check> {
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
