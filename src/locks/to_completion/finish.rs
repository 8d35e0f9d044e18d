//! Confirms and releases a write's lock with one request, on a backend that keeps receipts.
//!
//! This applies to the last guard of one exclusive, fair or write lock, unless the lock is to be kept,
//! its lease is long, or an earlier write of this client may still need the receipt.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::confirm::{OnOutage, is_exclusive};
use super::write::OwnLock;
use crate::engine::{Confirmed, OwnedTicket, ReceiptClaim};
use crate::error::{LockError, Lost};
use crate::locks::guard::Guard;
use crate::locks::scoped::Scope;
use crate::protocol::timing::MAX_RECEIPT_LEASE;

/// A hold that has left its guard, and the right to its receipt.
pub struct Finish {
    hold: OwnedTicket,
    receipt: ReceiptClaim,
}

impl Finish {
    /// Returns `None` if the lock has to be confirmed and released separately.
    pub fn start(scope: &mut Scope) -> Option<Self> {
        if scope.is_kept() || !can_finish(scope.guard()) {
            return None;
        }
        let receipt = scope.guard().entries[0].claim_receipt()?;
        let hold = scope.take_hold()?;
        if let Some(deadline) = scope.guard().status().first.deadline {
            hold.ticket.set_deadline(deadline - hold.ticket.now());
        }
        Some(Self { hold, receipt })
    }

    /// Sends the request, and returns the future of the write's outcome.
    pub fn conclude(
        self,
        lock: Box<OwnLock>,
        on_outage: OnOutage,
    ) -> BoxFuture<'static, Result<(), LockError>> {
        let Self { hold, receipt } = self;
        let ticket = hold.ticket.clone();
        let confirmation = hold.finish().inspect(|_| drop(receipt));
        if !on_outage.gives_up_for(lock.scope.guard().status().first) {
            return Box::pin(async move { settle(&lock, confirmation.await).await });
        }
        let mut confirmation = confirmation.boxed();
        Box::pin(async move {
            let session = lock.scope.guard().session();
            let outcome = session.link.while_reachable(&ticket.request.lock, &mut confirmation);
            if let Some(outcome) = outcome.await {
                return settle(&lock, outcome).await;
            }
            let known = ticket.is_held().then_some(()).ok_or_else(|| lock.interrupted());
            let runtime = session.tasks.runtime().clone();
            // The caller has its result, so a loss is only logged.
            runtime.spawn(async move { _ = settle(&lock, confirmation.await).await }.boxed());
            known
        })
    }
}

fn can_finish(guard: &Guard) -> bool {
    let [part] = &*guard.parts else { return false };
    let view = part.view();
    if part.is_reentry || !is_exclusive(view) || !guard.session().capabilities().keeps_receipts {
        return false;
    }
    let ticket = view.ticket();
    ticket.request.lease <= MAX_RECEIPT_LEASE && !ticket.must_expire() && view.is_held()
}

async fn settle(lock: &OwnLock, outcome: Result<Confirmed, Lost>) -> Result<(), LockError> {
    match outcome {
        Ok(Confirmed::Released) => {}
        Ok(Confirmed::Unreleased(hold)) => release(lock.scope.guard(), hold).boxed().await,
        Err(Lost) => {
            lock.invalidate();
            return Err(lock.interrupted());
        }
    }
    Ok(())
}

/// The hold is confirmed, so the reply cannot show that the work has lost it.
async fn release(guard: &Guard, hold: OwnedTicket) {
    let release = hold.release().map(drop);
    match guard.fails_fast {
        true => _ = guard.session().link.while_reachable(guard.name(), release).await,
        false => release.await,
    }
}
