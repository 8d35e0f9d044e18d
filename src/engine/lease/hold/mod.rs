//! One ticket's requests, from acquire to release.
//!
//! A [`Hold`] owns a ticket, whether it is still queued or already granted, and releases it on
//! drop. That is what makes every acquire cancel safe. [`wait`] has the acquire loop, [`recheck`]
//! paces it, and [`tokens`] issues fencing tokens to the tasks that use the hold.

mod recheck;
mod tokens;
mod transfer;
mod wait;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

pub use wait::{PositionCallback, Wait};

use crate::engine::lease::hold_view::HoldView;
use crate::engine::lease::waiters::Waiters;
use crate::engine::session::renewal::renew_one;
use crate::engine::session::ticket::Ticket;
use crate::engine::session::{RETRY_DELAY, Session};
use crate::error::{LockError, LossReason, Lost};
use crate::protocol::{BackendError, Kind, MAX_LEASE, Operation, Reply, Request};
use crate::sync::MutexExt;

pub struct Hold {
    pub(in crate::engine) session: Arc<Session>,
    pub ticket: Arc<Ticket>,
    /// Has the token of the current use. Guards borrow it, so that they share no reference count.
    pub view: HoldView,
    /// Starts at the requested number, and falls with each partial release.
    permits: AtomicU32,
    has_sent_request: bool,
    /// An unanswered request, which the next task resumes if the sender is cancelled. The mutex
    /// only makes `Hold` `Sync`.
    in_flight: Mutex<Option<wait::InFlight>>,
    /// When the latest request was answered with `Queued`.
    queued_at: Option<Instant>,
    /// The start of the token range, once a renewal has extended it.
    range_start: AtomicI64,
    release_on_drop: AtomicBool,
    kept_copy: Mutex<Option<Box<KeptCopy>>>,
}

/// A kept hold that a re-entry has left beside this one.
#[derive(Clone)]
struct KeptCopy {
    request: Request,
    expires_at: Instant,
}

impl Hold {
    pub(in crate::engine) fn new(session: Arc<Session>, ticket: Arc<Ticket>) -> Self {
        Self {
            view: HoldView {
                ticket: ticket.clone(),
                token: 0,
                deadline: None,
            },
            permits: AtomicU32::new(ticket.request.permits),
            session,
            ticket,
            has_sent_request: false,
            in_flight: Mutex::new(None),
            queued_at: None,
            kept_copy: Mutex::new(None),
            range_start: AtomicI64::new(0),
            release_on_drop: AtomicBool::new(true),
        }
    }

    /// Acquires the locks of new holds in one request if all are uncontended, and returns their
    /// common fencing token.
    pub async fn try_acquire_all(holds: &mut [Self]) -> Result<Option<i64>, LockError> {
        let session = holds[0].session.clone();
        let sent_at = holds[0].ticket.now();
        let requests: Vec<_> = holds
            .iter()
            .map(|hold| hold.ticket.request.clone())
            .collect();
        match session
            .send(session.backend.try_acquire_all(&requests))?
            .await
        {
            Ok(Reply::Granted(grant)) => {
                let tokens = holds.iter_mut().map(|hold| {
                    hold.ticket.on_granted(grant, sent_at);
                    hold.begin_use()
                });
                // `None` is the minimum, so one unusable hold fails them all.
                Ok(tokens.min().flatten())
            }
            Ok(_) => {
                for hold in holds {
                    hold.disown();
                }
                Ok(None)
            }
            // The request may have been executed. Dropping the holds releases them.
            Err(_) => Ok(None),
        }
    }

    /// Sends the release immediately. The future completes when the backend replies or times out.
    pub fn release(self) -> impl Future<Output = Result<(), Lost>> + Send + use<> {
        let remaining = self.ticket.remaining();
        let limit = remaining.min(self.session.config.unavailable_after);
        // A lost hold is released by `Drop`, without waiting.
        let pending = (!remaining.is_zero()).then(|| {
            self.release_on_drop.store(false, Relaxed);
            self.session.release(&self.ticket)
        });
        // A timeout is not a loss: the lease was still valid when the holder finished.
        async move { timeout(limit, pending.ok_or(Lost)?).await.unwrap_or(Ok(())) }
    }

    /// Turns the hold into a kept hold that expires after `duration`. The caller commits this with
    /// [`disown`](Self::disown); until then, dropping the hold still releases it.
    pub async fn keep(&self, duration: Duration) -> Result<(), LockError> {
        let ticket = &self.ticket;
        let request = Request {
            lease: duration.min(MAX_LEASE),
            ..ticket.request.clone()
        };
        let expires_at = ticket.now() + ticket.remaining();
        ticket.keep_requested.store(true, Relaxed);
        // End the ticket first, so that no other task takes it over, whatever the reply.
        if !ticket.end() {
            return Err(LockError::Lost);
        }
        let reason = loop {
            if ticket.now() >= expires_at || self.session.is_runtime_gone() {
                break LossReason::Expired;
            }
            match self.session.backend.call(Operation::Keep, &request).await {
                Ok(Reply::Granted(_)) => return Ok(()),
                Ok(_) => break LossReason::Forgotten,
                Err(BackendError::Transient(_)) => sleep(RETRY_DELAY).await,
                Err(error) => return Err(error.into()),
            }
        };
        ticket.report_loss(reason);
        Err(LockError::Lost)
    }

    /// Like [`keep`](Self::keep), for one of several guards: keeps a second hold, and returns it.
    ///
    /// A kept hold has no owner and so blocks another one. Later calls extend it and return `None`.
    pub async fn keep_copy(
        &self,
        kind: Kind,
        duration: Duration,
    ) -> Result<Option<Self>, LockError> {
        // After the other guards, a local task must wait for the kept hold too.
        self.ticket.disable_handoff();
        let expires_at = self.ticket.now() + duration.min(MAX_LEASE);
        let earlier = self.kept_copy.lock_unpoisoned().clone();
        if let Some(mut copy) = earlier.filter(|copy| copy.request.kind != Kind::Read) {
            copy.expires_at = copy.expires_at.max(expires_at);
            copy.request.lease = copy.expires_at - self.ticket.now();
            if let Reply::Granted(_) = self
                .session
                .with_retry(|backend| backend.call(Operation::Keep, &copy.request))
                .await?
            {
                *self.kept_copy.lock_unpoisoned() = Some(copy);
                return Ok(None);
            }
        }
        let copy = self.duplicate(kind).await?;
        copy.keep(duration).await?;
        *self.kept_copy.lock_unpoisoned() = Some(Box::new(KeptCopy {
            request: copy.ticket.request.clone(),
            expires_at,
        }));
        Ok(Some(copy))
    }

    /// Acquires a second hold by re-entering this one.
    pub async fn duplicate(&self, kind: Kind) -> Result<Self, LockError> {
        let request = &self.ticket.request;
        let owner = Some(request.owner_or_ticket().into());
        let ticket = self.session.register(
            request.lock.clone(),
            kind,
            request.permits,
            owner,
            request.lease,
        );
        let mut duplicate = Self::new(self.session.clone(), ticket);
        while self.ticket.is_held() {
            match duplicate
                .acquire(&Wait::new(&Waiters::default(), Instant::now()))
                .await
            {
                Ok(Some(_)) => {
                    // A free lock is granted too, so check that there was a hold to re-enter.
                    let original = self
                        .session
                        .with_retry(|_| renew_one(&self.session, &self.ticket, None))
                        .await?;
                    return original.map(|_| duplicate).ok_or(LockError::Lost);
                }
                Ok(None) => break,
                Err(LockError::Deadlock) => return Err(LockError::Deadlock),
                Err(error @ LockError::Refused(_)) => return Err(error),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
        Err(LockError::Lost)
    }

    /// Ends the hold after `limit` and releases it, even if its guard lives on.
    pub fn limit_to(&self, limit: Duration) {
        self.ticket.set_deadline(limit);
        let (session, ticket) = (Arc::downgrade(&self.session), self.ticket.clone());
        self.session.runtime.spawn(async move {
            ticket.lost().await;
            if ticket.is_overdue()
                && let Some(session) = session.upgrade()
            {
                session.release(&ticket);
            }
        });
    }

    /// Makes the caller responsible for releasing the ticket.
    pub(in crate::engine) fn into_ticket(self) -> Arc<Ticket> {
        self.release_on_drop.store(false, Relaxed);
        self.ticket.clone()
    }

    /// Ends the ticket without releasing it. Returns `false` if `close` has already released it.
    pub fn disown(&self) -> bool {
        self.release_on_drop.store(false, Relaxed);
        self.ticket.end();
        self.session.unregister(&self.ticket)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if self.release_on_drop.load(Relaxed) && !self.session.is_runtime_gone() {
            self.session.release(&self.ticket);
        }
    }
}
