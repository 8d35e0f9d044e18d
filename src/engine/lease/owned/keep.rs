//! Passing a hold from one ticket to another.
//!
//! [`keep`](OwnedTicket::keep) turns a hold into a kept hold, which outlives its client and expires after
//! a fixed time. A new ticket can [take it over](OwnedTicket::take_over) with `Operation::Transfer`. A
//! transfer from a ticket to itself [releases part of its hold](OwnedTicket::shrink).
//!
//! A hold that other tasks go on using cannot be passed on. It gets a
//! [second hold](OwnedTicket::duplicate) beside it instead, which can be kept, or
//! [assigned](OwnedTicket::assign) to another owner.
//!
//! `keep_for` moves a hold to a ticket that belongs to no client. A delayed acquire or renewal then
//! cannot change it, and the client's exit is not mistaken for a crash.

use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{OwnedTicket, Wait};
use crate::engine::lease::waiters::Waiters;
use crate::engine::session::Session;
use crate::engine::session::renewal::{extend, renew_one};
use crate::engine::session::retry::RETRY_DELAY;
use crate::engine::session::ticket::{PinnedTicket, Ticket};
use crate::error::{LockError, LossReason};
use crate::protocol::timing::RECHECK_INTERVAL;
use crate::protocol::{
    BackendError, Grant, Kind, MAX_LEASE, Operation, Reply, Request, TicketTags,
};
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicBool, Ordering::Relaxed};

impl OwnedTicket {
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
        let (claim, began) = (ticket.claim(), Instant::now());
        if !ticket.begin_keep() {
            return Err(LockError::Lost);
        }
        let mut is_retry = false;
        let reason = loop {
            if ticket.now() >= lease_end || self.session.shutdown.is_closed() {
                break LossReason::Expired;
            }
            let step = match operation {
                Operation::Detach if request.since.is_none() => Operation::PrepareDetach,
                _ => operation,
            };
            match self.session.backend.call(step, &request).await {
                Ok(Reply::Number(since)) => request.since = Some(since),
                // As in `extend`. The caller's drop releases the kept hold.
                Ok(Reply::Granted(_))
                    if self.session.backend.time_left_to_old_primary(&request.lock)
                        > lease_end - ticket.now() =>
                {
                    break LossReason::Unconfirmed;
                }
                Ok(Reply::Granted(_)) => {
                    return Ok(KeptCopy {
                        expires_at: Mutex::new(ticket.now() + request.lease),
                        request,
                        may_be_shortened: AtomicBool::new(is_retry),
                    });
                }
                Ok(Reply::Busy) => return Err(Self::reentered(&request.lock)),
                Ok(_) => break LossReason::Forgotten,
                Err(error @ BackendError::Transient(_)) => {
                    is_retry = true;
                    // The ticket has ended, so the session does not reclaim it. The retry shows the outcome.
                    if let Some(mut claim) = claim.clone().filter(|_| error.is_recovering()) {
                        claim.age += began.elapsed();
                        let _ = self.session.backend.reclaim(&claim).await;
                    }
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

    /// Moves the hold of `kept_ticket` to this new ticket, and continues it under `token`.
    pub async fn take_over(&mut self, kept_ticket: &str, token: i64) -> Result<(), LockError> {
        let (grant, sent_at) = transfer(&self.session, &self.ticket, kept_ticket.into()).await?;
        self.ticket.on_granted(Grant { token, ..grant }, sent_at);
        if grant.token < token && self.ticket.request.kind != Kind::Read {
            self.raise_token(token).await?;
        }
        self.session.ensure_open()?;
        self.begin_use().map(drop).ok_or(LockError::Lost)
    }

    /// Releases all but `remaining` of a ticket's permits.
    pub async fn shrink(
        session: &Session,
        ticket: &PinnedTicket,
        remaining: u32,
    ) -> Result<(), LockError> {
        // Even without a reply, the backend may have granted the others to a waiter.
        ticket.shrink_to(remaining);
        let (grant, sent_at) = transfer(session, ticket, ticket.request.ticket.clone()).await?;
        extend(&*session.backend, ticket, grant, sent_at);
        Ok(())
    }

    /// Acquires a second hold by re-entering that of `original`.
    ///
    /// Other clients can re-enter through the second hold, and get their token from the backend. So
    /// this also raises that token to the latest one that a local handoff has issued.
    pub async fn duplicate(
        session: &Arc<Session>,
        original: &PinnedTicket,
        kind: Kind,
    ) -> Result<Self, LockError> {
        // After a loss of data, Redis can refuse the re-entry until the original has been renewed, or
        // until a waiter has had an ended hold revoked. On Redlock, a server that lacks the original can
        // refuse while another is away.
        for patience in [Duration::ZERO, 2 * RECHECK_INTERVAL] {
            match Self::reenter(session, original, kind, Instant::now() + patience).await? {
                Some(duplicate) => return Ok(duplicate),
                None if session.capabilities().acquires_in_steps => break,
                None => {}
            }
        }
        Err(LockError::Lost)
    }

    /// Returns `None` if the backend has refused the re-entry, although it has renewed `original`.
    async fn reenter(
        session: &Arc<Session>,
        original: &PinnedTicket,
        kind: Kind,
        deadline: Instant,
    ) -> Result<Option<Self>, LockError> {
        let request = &original.request;
        let owner = Some(request.owner_or_ticket().into());
        let ticket = session.register(
            request.lock.clone(),
            kind,
            request.permits,
            owner,
            original.effective_lease(),
            &TicketTags::of(&request.ticket),
        );
        let mut duplicate = Self::new(session.clone(), ticket);
        while original.is_held() {
            match duplicate.acquire(&Wait::new(&Waiters::default(), deadline)).await {
                Ok(token) => {
                    let current_token = original.last_token();
                    if token.is_some_and(|token| token < current_token) {
                        duplicate.raise_token(current_token).await?;
                    }
                    // A free lock is granted too, so check that there was a hold to re-enter.
                    let renewed =
                        session.with_retry(|_| renew_one(session, original, None)).await?;
                    return renewed.map(|_| token.map(|_| duplicate)).ok_or(LockError::Lost);
                }
                Err(error @ (LockError::Deadlock | LockError::Refused(_))) => return Err(error),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
        Err(LockError::Lost)
    }

    /// Makes `owner` the owner that the backend stores with the hold.
    pub async fn assign(&self, owner: Arc<str>) -> Result<(), LockError> {
        self.session.recovery.on_assigned(&self.ticket, owner.clone());
        let request = Request {
            owner: Some(owner),
            ..self.ticket.request.clone()
        };
        let reply = self
            .session
            .with_retry(|backend| backend.call(Operation::Assign, &request))
            .await?;
        match reply {
            Reply::Granted(_) => Ok(()),
            _ => Err(LockError::Lost),
        }
    }
}

/// Returns the grant and the time at which its request was sent.
async fn transfer(
    session: &Session,
    ticket: &Ticket,
    source: Arc<str>,
) -> Result<(Grant, Instant), LockError> {
    let request = &Request {
        owner: Some(source),
        permits: ticket.permits(),
        ..ticket.request.clone()
    };
    let (reply, sent_at) = session
        .with_retry(|backend| async move {
            let sent_at = ticket.now();
            Ok::<_, BackendError>((backend.call(Operation::Transfer, request).await?, sent_at))
        })
        .await?;
    let Reply::Granted(grant) = reply else {
        ticket.on_not_held(sent_at);
        return Err(LockError::Lost);
    };
    Ok((grant, sent_at))
}

/// A kept hold that later guards of the same holder can extend.
pub struct KeptCopy {
    request: Request,
    expires_at: Mutex<Instant>,
    may_be_shortened: AtomicBool,
}

impl KeptCopy {
    pub fn has_mode_of(&self, kind: Kind) -> bool {
        (kind == Kind::Read) == (self.request.kind == Kind::Read)
    }

    /// Returns whether an earlier request got no reply, and could still undo an extension.
    pub fn may_be_shortened(&self) -> bool {
        self.may_be_shortened.load(Relaxed)
    }

    /// Makes the hold last for at least `duration`. Returns `false` if it has expired.
    pub async fn extend(&self, session: &Session, duration: Duration) -> Result<bool, LockError> {
        let attempt = |_| async {
            let request = Request {
                lease: self.lease_for(session.backend.clock()(), duration),
                ..self.request.clone()
            };
            let unanswered = Unanswered(&self.may_be_shortened);
            let reply = session.backend.call(Operation::Keep, &request).await?;
            mem::forget(unanswered);
            Ok(matches!(reply, Reply::Granted(_)))
        };
        Ok(session.with_retry(attempt).await?)
    }

    /// Returns a lease that also covers every other guard's extension.
    fn lease_for(&self, now: Instant, duration: Duration) -> Duration {
        let mut expires_at = self.expires_at.lock_unpoisoned();
        *expires_at = (*expires_at).max(now + duration.min(MAX_LEASE));
        *expires_at - now
    }
}

/// Sets its flag when dropped, because the request may still arrive. Forget it after a reply.
struct Unanswered<'a>(&'a AtomicBool);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}
