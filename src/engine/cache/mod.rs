//! The holds of caches. The layers below know them only by their tickets' [`Policy`].
//!
//! | Module | Job |
//! |---|---|
//! | [`read`] | The hold of one cached value |
//! | [`volume`] | The short lease that covers a cache's long holds |
//! | [`generation`] | The hold on a cache as a whole, which lets any process clear it |
//! | [`writer`] | What a client's writers do about caches, with the three modules below |
//! | [`revoker`] | Removes the holds of a cache that has crashed |
//! | [`obstacle`] | Finds the holds for which a writer steps aside |
//! | [`failover`] | Repeats the invalidations that a former primary may not have passed on |
//! | [`ended`] | Tells a cache which values it can free |

pub mod ended;
mod failover;
pub mod generation;
mod obstacle;
pub mod read;
mod revoker;
pub mod volume;
pub mod writer;

use std::sync::Arc;

use self::ended::{EndedEntries, GenerationObserver};
use crate::engine::session::ticket::{Loss, OnContention, OnDisconnect, Policy, Renewal, Ticket};

/// Returns the policy of a value's read hold, while the value is loaded and while it is cached.
pub fn entry_policy(ended: &Arc<EndedEntries>) -> Policy {
    Policy {
        on_contention: OnContention::Release,
        on_disconnect: OnDisconnect::Revalidate,
        loss: Loss::Routine,
        observer: Some(ended.clone()),
        ..Policy::ORDINARY
    }
}

/// Adapts a policy to a hold with a long lease that `volume` covers.
fn covered_policy(uncovered: Policy, volume: Arc<Ticket>) -> Policy {
    Policy {
        ends_with: Some(volume),
        renewal: Renewal::Late,
        ..uncovered
    }
}

fn generation_policy(ended: &Arc<EndedEntries>) -> Policy {
    Policy {
        has_dependents: true,
        observer: Some(Arc::new(GenerationObserver(ended.clone()))),
        ..entry_policy(ended)
    }
}

fn volume_policy() -> Policy {
    Policy {
        has_dependents: true,
        on_disconnect: OnDisconnect::Revalidate,
        // A blocked runtime cannot release entries, so writers must be able to revoke them.
        renewal: Renewal::WatchdogOnly,
        loss: Loss::Routine,
        ..Policy::ORDINARY
    }
}
