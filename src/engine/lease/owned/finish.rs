//! A release that also confirms that the backend still had the hold.
//!
//! The reply to `Finish` is that confirmation. If there is no reply, the request may or may not have
//! been executed, so the client looks for either of two proofs:
//!
//! 1. **The hold**, with a renewal. That also works where `Finish` is refused, as while the lock's
//!    slot migrates. After a loss of data, a reclaim counts too, because the reclaim of the next holder
//!    removes the hold again.
//! 2. **The receipt**, which `Finish` leaves in place of the hold. It is read second, because the
//!    request can still be on its way. It is also read during a recovery wait, but its absence proves
//!    nothing then.
//!
//! If the backend has neither, the hold is lost. The ticket stays held until the outcome is known, so
//! its lease bounds the wait, and any renewal of the watchdog extends that.

use futures_util::FutureExt;
use tokio::time::sleep;

use super::OwnedTicket;
use crate::engine::session::retry::RETRY_DELAY;
use crate::error::{LossReason, Lost};
use crate::protocol::{BackendError, Operation, Reply, Result};

/// What remains of a hold that the backend has confirmed.
#[allow(
    clippy::large_enum_variant,
    reason = "it is consumed at once, and never stored"
)]
pub enum Confirmed {
    Released,
    /// `Finish` had no reply, so the ticket still needs an ordinary release.
    Unreleased(OwnedTicket),
}

impl OwnedTicket {
    /// Sends the release immediately. The future fails unless the backend confirms that it had the
    /// hold. It stops asking when the lease ends.
    ///
    /// No other ticket of this client may finish on the same lock meanwhile, because that would replace
    /// the receipt.
    pub fn finish(self) -> impl Future<Output = Result<Confirmed, Lost>> + Send + use<> {
        self.ticket.on_release_sent();
        let reply = self.session.backend.clone().submit(Operation::Finish, &self.ticket.request);
        async move {
            let Ok(reply) = reply.await else {
                self.wait_for_proof().boxed().await?;
                return Ok(Confirmed::Unreleased(self));
            };
            let outcome = match reply {
                Reply::Released => {
                    self.ticket.on_finished();
                    self.session.on_receipt_spent(&self.ticket.request);
                    Ok(Confirmed::Released)
                }
                _ => Err(self.end_as_forgotten()),
            };
            self.disown();
            outcome
        }
    }

    async fn wait_for_proof(&self) -> Result<(), Lost> {
        while self.ticket.is_held() {
            match self.find_proof().await {
                Ok(true) => return Ok(()),
                Ok(false) => return Err(self.end_as_forgotten()),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
        Err(Lost)
    }

    async fn find_proof(&self) -> Result<bool> {
        let request = &self.ticket.request;
        let lock = &*request.lock;
        let renewal = self.renew(None).await;
        if self.ticket.has_outlasted_work() || matches!(renewal, Ok(Some(_))) {
            tracing::debug!(lock, "a renewal confirms a hold whose release has failed");
            return Ok(true);
        }
        // A server that waits for its holders cannot yet rule out the hold, but may have the receipt.
        let inconclusive = match renewal {
            Err(error) if !error.is_recovering() => return Err(error),
            renewal => renewal.err(),
        };
        let has_receipt = match self.session.backend.has_receipt(request).await {
            // An ACL that denies the key has also kept the receipt from being written.
            Err(BackendError::Permanent(_)) => false,
            reply => reply?,
        };
        if has_receipt {
            tracing::debug!(lock, "a receipt confirms a hold whose release has no reply");
            return Ok(true);
        }
        inconclusive.map_or(Ok(false), Err)
    }

    fn end_as_forgotten(&self) -> Lost {
        if self.ticket.end() {
            self.ticket.report_loss(LossReason::Forgotten);
        }
        Lost
    }
}
