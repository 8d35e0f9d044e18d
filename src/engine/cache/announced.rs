//! A writer that is in a lock's queue before a commit, and invalidates the caches after it.
//!
//! A cache drops a value as soon as a writer waits for it, and stores no other while that writer is queued
//! or holds the lock. So once the writer is queued, the old value is gone even if its process then dies.
//!
//! The writer is fair. So it does not [step aside](super::blocked), which would let caches store the old
//! value again, and on Redis the queue waits a moment for it if it dies while its `COMMIT` is on its way.
//! After the commit, it behaves like the writer of a [failover](super::failover).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::timing::lookup_timeout;
use crate::engine::lease::owned::{OwnedTicket, Wait};
use crate::engine::lease::waiters::Waiters;
use crate::engine::session::Session;
use crate::engine::session::retry::RETRY_DELAY;
use crate::engine::session::waiting::Aside;
use crate::error::{LockError, Lost, TimeoutCause};
use crate::protocol::{Feature, Kind, TicketTags};

/// Dropping it leaves the queue, or releases the lock.
pub struct AnnouncedWrite {
    write: OwnedTicket,
    waiters: Waiters,
    is_granted: bool,
    /// Set once the commit has ended.
    aside: Option<Arc<Aside>>,
}

/// How a writer has ended after the commit.
#[derive(Clone, Copy, PartialEq)]
pub enum Ending {
    /// It had the lock before [`AnnouncedWrite::finish`] was called, and until its release.
    Held,
    /// The caches have released the lock only since that call, or the writer had lost it.
    Late,
}

impl AnnouncedWrite {
    /// Sends nothing yet.
    pub fn new(session: &Arc<Session>, lock: &Arc<str>, lease: Duration) -> Self {
        let tags = TicketTags {
            is_fair: session.capabilities().supports(Feature::FairRwLocks),
            ..TicketTags::default()
        };
        let ticket = session.register(lock.clone(), Kind::Write, 1, None, lease, &tags);
        Self {
            write: OwnedTicket::new(session.clone(), ticket),
            waiters: Waiters::default(),
            is_granted: false,
            aside: None,
        }
    }

    /// Completes when the writer is queued or has the lock. It waits for no holder.
    pub async fn enqueue(&mut self) -> Result<(), LockError> {
        let queued = Arc::new(Notify::new());
        let on_queued = {
            let queued = queued.clone();
            move |_| queued.notify_one()
        };
        let wait = Wait {
            on_queued: Some(&on_queued),
            ..Wait::new(&self.waiters, self.deadline())
        };
        tokio::select! {
            biased;
            token = self.write.acquire(&wait) => self.is_granted = token?.is_some(),
            () = queued.notified() => {}
        }
        Ok(())
    }

    /// Completes when the writer has the lock, for which it waits through any outage. If the future is
    /// dropped, the writer keeps its place.
    pub async fn hold(&mut self) -> Result<(), LockError> {
        while !self.is_granted {
            let wait = Wait::new(&self.waiters, self.deadline());
            match self.write.acquire(&wait).await {
                Ok(Some(_)) => self.is_granted = true,
                Ok(None) => {
                    let (lock, cause) = (self.lock().to_string(), TimeoutCause::Wait);
                    return Err(LockError::TimedOut { lock, cause });
                }
                Err(LockError::Unavailable(_)) => sleep(RETRY_DELAY).await,
                Err(error) => return Err(error),
            }
            if !self.is_granted && self.write.ticket.is_ended() {
                *self = self.successor();
            }
        }
        Ok(())
    }

    /// Completes when no cache can have a value from before this call, which has to follow the commit.
    /// It is repeated if a failover may have lost it.
    pub async fn finish(self) -> Result<Ending, LockError> {
        let (session, lock) = (self.write.session.clone(), self.lock().clone());
        let ending = self.outlast_caches().await;
        session.waiting.observer.on_invalidated(&session, &lock);
        ending
    }

    async fn outlast_caches(mut self) -> Result<Ending, LockError> {
        let aside = Arc::new(Aside::for_invalidation());
        if self.is_granted {
            let (session, request) = (
                self.write.session.clone(),
                self.write.ticket.request.clone(),
            );
            match self.write.release().await {
                Ok(()) => return Ok(Ending::Held),
                Err(Lost) => self = Self::new(&session, &request.lock, request.lease),
            }
        }
        self.write = self.write.with_aside(aside.clone());
        self.aside = Some(aside.clone());
        // Only a reply makes the listings include this writer, so none from before the commit counts.
        self.write.ticket.on_recheck();
        tokio::select! {
            biased;
            result = self.hold() => result?,
            () = aside.uncached() => {}
        }
        Ok(Ending::Late)
    }

    pub fn lock(&self) -> &Arc<str> {
        &self.write.ticket.request.lock
    }

    /// Replaces a ticket whose grant has expired unclaimed.
    fn successor(&self) -> Self {
        let mut next = Self::new(&self.write.session, self.lock(), self.lease());
        if let Some(aside) = &self.aside {
            next.write = next.write.with_aside(aside.clone());
            next.aside = Some(aside.clone());
        }
        next
    }

    fn deadline(&self) -> Instant {
        Instant::now() + lookup_timeout(self.lease())
    }

    fn lease(&self) -> Duration {
        self.write.ticket.request.lease
    }
}
