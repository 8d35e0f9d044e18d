//! Kept holds, which outlive their client and expire after a fixed time.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Hold;
use crate::engine::session::{RETRY_DELAY, Session};
use crate::error::{LockError, LossReason};
use crate::protocol::{BackendError, Kind, MAX_LEASE, Operation, Reply, Request, TokenHint};

/// A kept hold that later guards of the same holder can extend.
#[derive(Clone)]
pub struct KeptCopy {
    request: Request,
    expires_at: Instant,
}

impl Hold {
    /// Turns the hold into a kept hold that expires after `duration`, with `Keep` or `Detach`. The
    /// caller commits this with [`disown`](Self::disown); until then, dropping the hold releases it.
    pub async fn keep(
        &self,
        operation: Operation,
        duration: Duration,
    ) -> Result<KeptCopy, LockError> {
        let ticket = &self.ticket;
        let mut request = Request {
            lease: duration.min(MAX_LEASE),
            // A resumed lock continues under this token, so no other holder may have had a turn.
            token_hint: (operation == Operation::Detach).then_some(TokenHint::AtMost(self.token)),
            ..ticket.request.clone()
        };
        let lease_end = ticket.now() + ticket.remaining();
        ticket.keep_requested.store(true, Relaxed);
        // End the ticket first, so that no other task takes it over, whatever the reply.
        if !ticket.end() {
            return Err(LockError::Lost);
        }
        let mut may_have_moved = false;
        let reason = loop {
            if ticket.now() >= lease_end || self.session.is_runtime_gone() {
                break LossReason::Expired;
            }
            match self.session.backend.call(operation, &request).await {
                Ok(Reply::Granted(_)) => {
                    return Ok(KeptCopy {
                        expires_at: ticket.now() + request.lease,
                        request,
                    });
                }
                Ok(Reply::Busy) => return Err(Self::reentered(&request.lock)),
                // The lease has been unbroken, so a multi-lock or this client has raised the token.
                Ok(Reply::Raised(token)) if !may_have_moved => {
                    request.token_hint = Some(TokenHint::AtMost(token));
                }
                Ok(_) => break LossReason::Forgotten,
                Err(BackendError::Transient(_)) => {
                    may_have_moved = true;
                    sleep(RETRY_DELAY).await
                }
                Err(error) => return Err(error.into()),
            }
        };
        ticket.report_loss(reason);
        Err(LockError::Lost)
    }

    /// Returns the error for detaching a lock that has another guard.
    pub fn reentered(name: &str) -> LockError {
        LockError::Refused(format!(
            "cannot detach {name:?} while it is re-entered (release the other guards first)"
        ))
    }
}

impl KeptCopy {
    /// Makes the hold last for at least `duration`. Returns `false` if it has expired or has another
    /// mode than `kind`.
    pub async fn extend(
        &mut self,
        session: &Session,
        kind: Kind,
        duration: Duration,
    ) -> Result<bool, LockError> {
        if (kind == Kind::Read) != (self.request.kind == Kind::Read) {
            return Ok(false);
        }
        let now = session.backend.clock()();
        self.expires_at = self.expires_at.max(now + duration.min(MAX_LEASE));
        self.request.lease = self.expires_at - now;
        let reply = session
            .with_retry(|backend| backend.call(Operation::Keep, &self.request))
            .await?;
        Ok(matches!(reply, Reply::Granted(_)))
    }
}
