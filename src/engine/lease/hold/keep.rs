//! Kept holds, which outlive their client and expire after a fixed time.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Hold;
use crate::engine::session::{RETRY_DELAY, Session};
use crate::error::{LockError, LossReason};
use crate::protocol::{BackendError, Kind, MAX_LEASE, Operation, Reply, Request};

/// A kept hold that later guards of the same holder can extend.
pub struct KeptCopy {
    request: Request,
    expires_at: Instant,
    /// The requests without a reply. Each could still arrive, and undo an extension.
    unanswered: u32,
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
            ..ticket.request.clone()
        };
        let lease_end = ticket.now() + ticket.remaining();
        ticket.keep_requested.store(true, Relaxed);
        // End the ticket first, so that no other task takes it over, whatever the reply.
        if !ticket.end() {
            return Err(LockError::Lost);
        }
        let mut unanswered = 0;
        let reason = loop {
            if ticket.now() >= lease_end || self.session.is_runtime_gone() {
                break LossReason::Expired;
            }
            let step = match operation {
                Operation::Detach if request.since.is_none() => Operation::PrepareDetach,
                _ => operation,
            };
            match self.session.backend.call(step, &request).await {
                Ok(Reply::Number(since)) => request.since = Some(since),
                Ok(Reply::Granted(_)) => {
                    return Ok(KeptCopy {
                        expires_at: ticket.now() + request.lease,
                        request,
                        unanswered,
                    });
                }
                Ok(Reply::Busy) => return Err(Self::reentered(&request.lock)),
                Ok(_) => break LossReason::Forgotten,
                Err(BackendError::Transient(_)) => {
                    unanswered += 1;
                    sleep(RETRY_DELAY).await;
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
    /// Makes the hold last for at least `duration`. Returns `false` if it has expired, has another
    /// mode than `kind`, or could be shortened by a delayed request.
    pub async fn extend(
        &mut self,
        session: &Session,
        kind: Kind,
        duration: Duration,
    ) -> Result<bool, LockError> {
        if self.unanswered > 0 || (kind == Kind::Read) != (self.request.kind == Kind::Read) {
            return Ok(false);
        }
        let now = session.backend.clock()();
        self.expires_at = self.expires_at.max(now + duration.min(MAX_LEASE));
        self.request.lease = self.expires_at - now;
        let attempts = AtomicU32::new(0);
        let reply = session
            .with_retry(|backend| {
                attempts.fetch_add(1, Relaxed);
                backend.call(Operation::Keep, &self.request)
            })
            .await?;
        self.unanswered = attempts.into_inner() - 1;
        Ok(matches!(reply, Reply::Granted(_)))
    }
}
