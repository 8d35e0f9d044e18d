//! One ticket's requests, from acquire to release.
//!
//! An [`OwnedTicket`] owns a ticket, whether it is still queued or already granted, and releases it on
//! drop. That is what makes every acquire cancel safe. Once the ticket is granted, each task that uses
//! its hold gets a fencing token from [`begin_use`](OwnedTicket::begin_use).
//!
//! | Module | Job |
//! |---|---|
//! | [`wait`] | The acquire loop, and single requests without it. Start here |
//! | [`recheck`] | Sleeps until a waiter has to repeat its request |
//! | [`entry`] | What that request says about the ticket's place in the queue, and its earliest time |
//! | [`takeover`] | Tells whether a grant followed the expiry of another's lease |
//! | [`finish`] | The release that also confirms the hold |
//! | [`keep`] | Passes a hold to another ticket |

mod entry;
mod finish;
mod keep;
mod recheck;
mod takeover;
mod wait;

use std::sync::{Arc, Mutex};

use tokio::time::timeout;

pub use finish::Confirmed;
pub use keep::KeptCopy;
pub use wait::{PositionCallback, Wait};

use crate::engine::session::Session;
use crate::engine::session::release::release;
use crate::engine::session::renewal::renew_unpinned;
use crate::engine::session::ticket::Ticket;
use crate::engine::session::waiting::Aside;
use crate::error::{LockError, Lost};
use crate::protocol::{BackendError, Kind, PendingReply, Reply, TOKENS_PER_GRANT};
use crate::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

pub struct OwnedTicket {
    pub(in crate::engine) session: Arc<Session>,
    pub ticket: Arc<Ticket>,
    /// The fencing token of the current use.
    pub token: i64,
    entry: entry::QueueEntry,
    /// An unanswered request, which the next task resumes if the sender is cancelled. The mutex
    /// only makes `OwnedTicket` `Sync`.
    in_flight: Mutex<Option<wait::InFlight>>,
    /// Only for a writer that has been queued, until it is granted the lock.
    aside: Option<Arc<Aside>>,
    /// Only for a ticket that has been queued for a while.
    holder_watch: Option<takeover::HolderWatch>,
    /// The start of the token range, once a renewal has extended it.
    range_start: AtomicI64,
    release_on_drop: AtomicBool,
}

impl OwnedTicket {
    pub(in crate::engine) fn new(session: Arc<Session>, ticket: Arc<Ticket>) -> Self {
        Self {
            token: 0,
            session,
            ticket,
            entry: entry::QueueEntry::new(),
            in_flight: Mutex::new(None),
            aside: None,
            holder_watch: None,
            range_start: AtomicI64::new(0),
            release_on_drop: AtomicBool::new(true),
        }
    }

    /// Acquires the locks of new tickets in one request if all are uncontended, and returns their
    /// common fencing token.
    pub async fn try_acquire_all(holds: &mut [Self]) -> Result<Option<i64>, LockError> {
        let session = holds[0].session.clone();
        let sent_at = holds[0].ticket.now();
        let requests: Vec<_> = holds.iter().map(|hold| hold.ticket.request.clone()).collect();
        let reply = session.send(session.link.locate_caller(), |backend| {
            PendingReply::start(async move { backend.try_acquire_all(&requests).await })
        })?;
        match reply.await {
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
            // The request may have been executed. Dropping the tickets releases them.
            Err(_) => Ok(None),
        }
    }

    /// Renews the hold now. No other task can take it over during this borrow, so this needs no
    /// [pin](Ticket::pin). See [`renew_one`](crate::engine::session::renewal::renew_one).
    pub async fn renew(&self, floor: Option<i64>) -> Result<Option<i64>, BackendError> {
        renew_unpinned(&self.session, &self.ticket, floor).await
    }

    /// Sends the release immediately. The future completes when the backend replies or times out.
    pub fn release(self) -> impl Future<Output = Result<(), Lost>> + Send + use<> {
        let remaining = self.ticket.remaining();
        let limit = remaining.min(self.session.config.unavailable_after);
        // A lost hold is released by `Drop`, without waiting.
        let pending = (!remaining.is_zero()).then(|| {
            self.release_on_drop.store(false, Relaxed);
            release(&self.session, &self.ticket)
        });
        // A timeout is not a loss: the lease was still valid when the holder finished.
        async move { timeout(limit, pending.ok_or(Lost)?).await.unwrap_or(Ok(())) }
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
        self.session.registry.unregister(&self.ticket)
    }
}

/// The fencing tokens of the tasks that use the hold in turn.
///
/// A grant with token `t` reserves `t..t + TOKENS_PER_GRANT`. Each local handoff issues the next
/// one, except the last, which the backend gives to subsequent readers. When the range is
/// exhausted, a renewal raises the backend's token and thereby extends the range.
impl OwnedTicket {
    /// Marks the hold as in use and issues the next token. Returns `None` if the lock is not held
    /// or the range is exhausted.
    pub fn begin_use(&mut self) -> Option<i64> {
        let granted = self.ticket.begin_use()?;
        if self.is_range_exhausted(granted) {
            self.ticket.end_use();
            return None;
        }
        // The reply to an earlier request would mislead the next wait.
        *self.in_flight() = None;
        self.aside = None;
        self.report_takeover();
        let token = self.ticket.issue_token(granted);
        self.token = token;
        if token == granted && self.ticket.has_short_lease() {
            self.session.renewals.schedule_early(&self.ticket);
            self.session.standby.watch_handoff(&self.session, &self.ticket);
        }
        Some(token)
    }

    /// Returns whether the current task is the first to use the grant.
    pub fn is_first_use(&self) -> bool {
        self.ticket.token() == Some(self.ticket.last_token())
    }

    /// Extends the token range if it is exhausted. Returns whether the ticket is still usable: not
    /// every backend can raise a token.
    pub async fn refill_tokens(&self) -> bool {
        let Some(granted) = self.ticket.token().filter(|granted| self.is_range_exhausted(*granted))
        else {
            return !self.ticket.is_ended();
        };
        // One token per elapsed microsecond keeps the range from outrunning the server's clock,
        // from which tokens restart after data loss.
        let by_clock = granted + self.ticket.held_for().as_micros() as i64;
        let floor = by_clock.max(self.range_end(granted));
        let is_raised = self.renew(Some(floor)).await == Ok(Some(floor));
        if is_raised {
            self.range_start.store(floor, Relaxed);
        }
        is_raised
    }

    /// Tells the backend of a token that this or another client has issued locally, so that an
    /// owner's re-entry does not get a lower one.
    async fn raise_token(&self, token: i64) -> Result<(), LockError> {
        let raise = |_| self.renew(Some(token));
        let raised = self.session.with_retry(raise).await?;
        raised.map(drop).ok_or(LockError::Lost)
    }

    fn range_end(&self, granted: i64) -> i64 {
        self.range_start.load(Relaxed).max(granted) + TOKENS_PER_GRANT
    }

    fn is_range_exhausted(&self, granted: i64) -> bool {
        let reader_token = self.range_end(granted) - 1;
        self.ticket.last_token() + 1 == reader_token
    }
}

impl Drop for OwnedTicket {
    fn drop(&mut self) {
        if self.release_on_drop.load(Relaxed) {
            release(&self.session, &self.ticket);
        }
        if self.ticket.request.kind == Kind::Write {
            let observer = &self.session.waiting.observer;
            observer.on_write_ended(&self.ticket);
            if self.ticket.was_used() && self.ticket.loss_reason().is_some() {
                observer.on_write_interrupted(&self.session, &self.ticket.request.lock);
            }
        }
    }
}
