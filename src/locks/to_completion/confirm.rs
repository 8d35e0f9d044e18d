//! Asks the backend whether finished work has had its lock throughout.
//!
//! The confirmation is a renewal. The reply to a retried release is the same whether the first attempt
//! has succeeded or the server has restarted, so only a release that [leaves a receipt](super::finish)
//! can replace it.

use std::pin::pin;

use tokio::time::sleep;

use super::RETRY_INTERVAL;
use crate::engine::{GuardView, Session, renew_one};
use crate::locks::guard::Guard;
use crate::protocol::Kind;
use crate::runtime::join_all;

/// What a confirmation does while its server is unreachable.
#[derive(Clone, Copy, PartialEq)]
pub enum OnOutage {
    Wait,
    /// Fails with [`Unreachable`]. A write lock still waits, because its success promises that no
    /// cache has the old value.
    GiveUp,
}

impl OnOutage {
    pub fn gives_up_for(self, view: &GuardView) -> bool {
        self == Self::GiveUp && view.kind != Kind::Write
    }
}

/// The confirmation has given up, so it is unknown whether the lock was lost.
pub struct Unreachable;

/// Returns whether this lock is confirmed after the work. Permits and read locks are not.
pub fn is_exclusive(view: &GuardView) -> bool {
    view.kind.is_exclusive()
}

/// Completes when each exclusive hold is confirmed or lost. [`Guard::is_held`] then tells which.
pub async fn confirm_all(guard: &Guard, on_outage: OnOutage) -> Result<(), Unreachable> {
    let one = |view| confirm_if_exclusive(guard.session(), view, on_outage);
    match guard.status().views() {
        [view] => one(view).await,
        views => join_all(views.iter().map(one)).await.into_iter().collect(),
    }
}

async fn confirm_if_exclusive(
    session: &Session,
    view: &GuardView,
    on_outage: OnOutage,
) -> Result<(), Unreachable> {
    if !is_exclusive(view) {
        return Ok(());
    }
    let confirmation = pin!(confirm(session, view));
    if on_outage.gives_up_for(view) {
        return session.link.while_reachable(view.name(), confirmation).await.ok_or(Unreachable);
    }
    confirmation.await;
    Ok(())
}

/// Completes when the backend has confirmed the hold, or it is lost.
pub async fn confirm(session: &Session, view: &GuardView) {
    while view.is_held() && renew_one(session, &view.pin_ticket(), None).await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
}
