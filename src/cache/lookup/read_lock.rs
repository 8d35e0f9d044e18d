//! Acquires the read lock under which a key is loaded.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use smallvec::smallvec;
use tokio::time::{Instant, sleep};

use crate::cache::entries::core::{LockSource, Locks};
use crate::cache::entries::options::Options;
use crate::cache::entries::protection::Protection;
use crate::engine::{
    Acquire, CacheLease, CallStack, Claim, Covered, CoveredRead, Generation, GuardPart, GuardView,
    LockEntry, LockOptions, OwnedTicket, Priority, RETRY_DELAY, is_unbroken,
};
use crate::error::LockError;
use crate::locks::Guard;
use crate::locks::Lock;
use crate::owner::Owner;
use crate::protocol::timing::COVERED_LEASE;
use crate::protocol::{BackendError, Feature, Kind};

/// The read lock of one key, with the options of one handle.
pub struct ReadLock<'a> {
    pub source: LockSource<'a>,
    pub options: &'a Options,
    pub entry: &'a Arc<LockEntry>,
}

impl ReadLock<'_> {
    /// Waits for as long as a writer has the lock.
    pub fn lock(&self) -> BoxFuture<'_, Result<Protection, LockError>> {
        Box::pin(async move {
            if self.is_plain() {
                return Ok(self.protect(self.plain().lock().await?, None));
            }
            let mut queued: Option<Guard> = None;
            loop {
                let attempt = || async {
                    let generation = self.generation().await;
                    let covered = match &queued {
                        Some(queued) => self.try_covered_beside(queued).await,
                        None => self.try_covered(priority()).await?,
                    };
                    Ok((generation, covered))
                };
                // An outage is waited out here, because all lookups would otherwise queue at once after it.
                let (generation, covered) =
                    self.entry.session().with_retry_in_window(&self.entry.name, attempt).await?;
                if let Covered::Granted(hold) = covered {
                    // An owner's new hold would otherwise join this one, and be released.
                    drop(queued);
                    return Ok(self.protect(self.guard(hold), generation));
                }
                if let Some(guard) = queued.take().filter(Guard::is_held) {
                    guard.parts[0].confirm();
                    return Ok(self.protect(guard, generation));
                }
                // Only a ticket with a short lease may queue, and it reports any refusal.
                let guard = self.adopt(self.uncovered().lock().await?);
                if guard.parts[0].is_reentry {
                    return Ok(self.protect(guard, None));
                }
                // Otherwise the hold would be renewed forever if this future is no longer polled.
                guard.parts[0].make_provisional(guard.parts[0].view().lease());
                queued = Some(guard);
            }
        })
    }

    /// Like [`lock`](Self::lock), but returns `None` instead of waiting or failing.
    pub fn try_lock(&self) -> BoxFuture<'_, Option<Protection>> {
        Box::pin(async move {
            if self.is_plain() {
                return Some(self.protect(self.plain().try_lock().await.ok()??, None));
            }
            let generation = self.generation().await;
            let guard = match self.try_covered(priority()).await.ok()? {
                Covered::Granted(hold) => self.guard(hold),
                Covered::Busy => return None,
                Covered::Unavailable => self.adopt(self.uncovered().try_lock().await.ok()??),
            };
            Some(self.protect(guard, generation))
        })
    }

    /// Acquires the lock without queueing, beside the load that holds `read`.
    pub async fn lock_beside(&self, read: &GuardView) -> Option<Protection> {
        // Try a separate read lock first, because a load whose guard is shared cannot cache its value.
        // If a waiting writer makes that fail, the value would not be cached anyway.
        let shared = || Some(self.protect(self.wrap(GuardPart::share(read)?), None));
        self.try_lock().await.or_else(shared)
    }

    /// Replaces a protection whose volume lease has ended. Returns `None` if a write may have come in
    /// between, or if the backend has not answered by `deadline`.
    pub async fn restore(&self, lapsed: &Protection, deadline: Instant) -> Option<Protection> {
        let (session, old) = (self.entry.session(), lapsed.read().ticket());
        while lapsed.read().has_lapsed() && Instant::now() < deadline {
            let generation = self.generation().await;
            match self.try_covered(Priority::Holder).await.unwrap_or(Covered::Unavailable) {
                // The writer will revoke the old hold, if it has not yet.
                Covered::Busy => return None,
                Covered::Unavailable => {}
                Covered::Granted(hold) => {
                    let is_same = |new: &Generation| {
                        lapsed.generation.as_ref().is_some_and(|old| old.is_same_as(new))
                    };
                    let restored = self.protect(self.guard(hold), generation.filter(is_same));
                    if let Ok(is_unbroken) = is_unbroken(session, &old).await {
                        return is_unbroken.then_some(restored);
                    }
                }
            }
            sleep(RETRY_DELAY).await;
        }
        None
    }

    /// Returns the lock as the application would acquire it.
    pub fn plain(&self) -> Lock {
        self.options.apply(Lock::new(Kind::Read, [self.entry.clone()]))
    }

    /// A re-entry shares its caller's hold. A backend without events has no caches to tell apart.
    fn is_plain(&self) -> bool {
        !self.entry.supports(Feature::ContentionEvents) || self.plain().is_reentry()
    }

    /// From now on a writer can evict the guard, even if its caller is no longer polled.
    fn protect(&self, mut guard: Guard, generation: Option<Generation>) -> Protection {
        guard.make_reentrant();
        if let Some((holder, id)) = guard.parts[0].view().holder() {
            holder.begin_load(id, self.options.load_limit(self.entry.session()));
        }
        Protection { guard, generation }
    }

    async fn generation(&self) -> Option<Generation> {
        match self.source.locks {
            _ if Owner::current().is_some() => None,
            Locks::Single(_) => Some(Generation::Endless),
            Locks::Keyed { generations, .. } => {
                generations
                    .current(self.entry.session(), &self.entry.name, self.cache_lease())
                    .await
            }
        }
    }

    async fn try_covered(&self, priority: Priority) -> Result<Covered, BackendError> {
        let (session, owner) = (self.entry.session(), Owner::current());
        let read = CoveredRead {
            lock: &self.entry.name,
            cache: self.source.locks.name(),
            owner: owner.as_ref(),
            priority,
            volume_lease: self.cache_lease(),
            lease: match self.source.locks {
                // One value is cheap to renew, and may share its lock with writers that revoke nothing.
                Locks::Single(_) => self.options.chosen_lease(session),
                Locks::Keyed { .. } => COVERED_LEASE,
            },
        };
        let role = |volume| self.source.ended.entry_role(volume);
        self.source.volumes.try_read(session, read, role).await
    }

    /// Like [`try_covered`](Self::try_covered), but ends as soon as a writer waits for `queued`. Only
    /// a load sends heartbeats to that writer, which would otherwise take a distant client for dead.
    async fn try_covered_beside(&self, queued: &Guard) -> Covered {
        let ticket = queued.parts[0].view().ticket();
        let covered = tokio::select! {
            biased;
            () = ticket.wanted() => Covered::Busy,
            result = self.try_covered(Priority::Immediate) => result.unwrap_or(Covered::Unavailable),
        };
        // The writer's message is missed if it overtakes the grant.
        if let Covered::Busy = covered {
            ticket.on_contended();
        }
        covered
    }

    /// Returns the lock for a hold that no volume lease covers.
    fn uncovered(&self) -> Lock {
        let mut lock = self.plain();
        lock.options.tags.is_for_cache = true;
        // An owner has to re-enter its other holds, and its other guards can share this one.
        if Owner::current().is_some() {
            return lock;
        }
        let lease =
            Some(self.cache_lease().usual).filter(|it| *it != self.entry.session().config.lease);
        lock.options.lease = lock.options.lease.or(lease);
        lock.dedicated()
    }

    fn adopt(&self, guard: Guard) -> Guard {
        let part = &guard.parts[0];
        if !part.is_reentry {
            part.view().ticket().set_role(self.source.ended.entry_role(None));
        }
        guard
    }

    fn guard(&self, hold: OwnedTicket) -> Guard {
        let options = LockOptions::new(Kind::Read);
        self.wrap(Acquire::new(&options).part_for(self.entry, Claim::dedicated(hold)))
    }

    fn wrap(&self, part: GuardPart) -> Guard {
        let token = part.view().token;
        Guard::new(smallvec![part], smallvec![self.entry.clone()], token)
    }

    fn cache_lease(&self) -> CacheLease {
        CacheLease {
            usual: self.options.hold_lease(self.entry.session()),
            longest: self.options.chosen_lease(self.entry.session()),
        }
    }
}

/// Others may be waiting for a lookup within a lock or a load, so it does not queue behind the rest.
pub fn priority() -> Priority {
    match CallStack::current().has_caller() {
        true => Priority::Holder,
        false => Priority::Caller,
    }
}
