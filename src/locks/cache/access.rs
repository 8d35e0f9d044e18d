//! How the leader of a miss gets its key's read lock, or finds that it need not load after all.

use std::sync::Arc;
use std::time::Duration;

use smallvec::smallvec;

use super::core::Locks;
use super::flight::{FlightLeader, Loaded};
use super::job::Protection;
use super::miss::Miss;
use crate::engine::{Claim, CoveredRead, Generation, GuardPart, GuardView, Standing, entry_policy};
use crate::error::LockError;
use crate::locks::guard::Guard;
use crate::locks::lock::Lock;

/// What a leader has before it loads.
pub enum Access<T> {
    /// The cached value is still valid.
    Revalidated(Arc<T>),
    Locked(Protection),
}

impl<T> Miss<'_, T> {
    /// Waits for as long as a writer has the lock.
    pub async fn access(&self, leader: &FlightLeader<T>) -> Result<Access<T>, LockError> {
        while let Some(renewal) = self.renewal() {
            renewal.await?;
        }
        if let Some(value) = self.cached_value(leader) {
            return Ok(Access::Revalidated(value));
        }
        let mut ordinary: Option<Guard> = None;
        loop {
            let generation = self.generation().await;
            if let Some(guard) = self.try_covered().await {
                return Ok(self.reuse_or_load(leader, Protection::new(guard, generation)).await);
            }
            if let Some(guard) = ordinary.take().filter(Guard::is_held) {
                guard.parts[0].confirm();
                return Ok(self.reuse_or_load(leader, Protection::new(guard, generation)).await);
            }
            // Only an ordinary ticket may queue, and it reports whatever error there is.
            let guard = self.adopt(self.ordinary_lock().lock().await?);
            // Otherwise the hold would be renewed forever if this future is no longer polled.
            guard.parts[0].make_provisional(self.hold_lease());
            ordinary = Some(guard);
        }
    }

    /// Like [`access`](Self::access), but returns `None` instead of waiting or failing.
    pub async fn try_access(&self, leader: &FlightLeader<T>) -> Option<Access<T>> {
        if self.renewal().is_some() {
            return None;
        }
        if let Some(value) = self.cached_value(leader) {
            return Some(Access::Revalidated(value));
        }
        let generation = self.generation().await;
        let guard = match self.try_covered().await {
            Some(guard) => guard,
            None => self.adopt(self.ordinary_lock().try_lock().await.ok()??),
        };
        Some(self.reuse_or_load(leader, Protection::new(guard, generation)).await)
    }

    /// Acquires the read lock without queueing, beside the load that holds `read`.
    pub async fn read_beside(&self, read: &GuardView) -> Option<Guard> {
        // Try a separate read lock first, because a load whose guard is shared cannot cache its value.
        // If a waiting writer makes that fail, the value would not be cached anyway.
        let own = self.ordinary_lock().try_lock().await;
        let shared = || GuardPart::share(read).map(|part| self.guard(part));
        own.ok().flatten().or_else(shared)
    }

    /// Returns the renewal that an entry needs after a disconnect.
    fn renewal(&self) -> Option<impl Future<Output = Result<(), LockError>> + use<T>> {
        self.core.store.find(self.key, |entry| {
            (self.options.status(entry) == Standing::Unconfirmed).then(|| entry.read.revalidate())
        })
    }

    fn cached_value(&self, leader: &FlightLeader<T>) -> Option<Arc<T>> {
        let value = leader.close_if(|| self.core.valid_value(self.options, self.key));
        if value.is_none() {
            self.core.remove_invalid(self.options, self.key);
        }
        value
    }

    /// Gives a lapsed entry the new hold, if its old one shows that the key has not been written.
    async fn reuse_or_load(&self, leader: &FlightLeader<T>, protection: Protection) -> Access<T> {
        let lapsed = self.core.store.find(self.key, |entry| {
            let generation = protection.generation.as_ref()?;
            let is_candidate = self.options.status(entry) == Standing::Lapsed
                && generation.is_same_as(&entry.generation);
            let loaded = || Loaded {
                value: entry.value.clone(),
                at: entry.loaded_at,
                was_locked: true,
            };
            is_candidate.then(|| (loaded(), Box::pin(entry.read.is_unbroken())))
        });
        if let Some((loaded, is_unbroken)) = lapsed
            && is_unbroken.await
            && protection.is_intact()
        {
            self.core.insert(leader, &loaded, Some(protection));
            return Access::Revalidated(loaded.value);
        }
        self.core.remove_if(self.options, self.key, |standing| {
            standing == Standing::Lapsed
        });
        Access::Locked(protection)
    }

    async fn generation(&self) -> Option<Generation> {
        match &self.core.locks {
            Locks::Single(_) => Some(Generation::ENDLESS),
            Locks::Keyed { generations, .. } => {
                generations
                    .current(self.entry.session(), &self.entry.name, self.hold_lease())
                    .await
            }
        }
    }

    async fn try_covered(&self) -> Option<Guard> {
        let Locks::Keyed {
            generations, name, ..
        } = &self.core.locks
        else {
            return None;
        };
        let read = CoveredRead {
            lock: &self.entry.name,
            cache: name,
            lease: self.hold_lease(),
            policy: entry_policy(&self.core.ended),
        };
        let hold = generations.volumes.try_read(self.entry.session(), read).await?;
        Some(self.guard(GuardPart::direct(Claim::dedicated(hold))))
    }

    /// Returns the read lock for a hold that no volume lease covers.
    fn ordinary_lock(&self) -> Lock {
        let mut lock = self.read.clone().dedicated();
        let lease = Some(self.hold_lease()).filter(|it| *it != self.entry.session().config.lease);
        lock.options.lease = lock.options.lease.or(lease);
        lock.options.tags.is_for_cache = true;
        lock
    }

    fn adopt(&self, guard: Guard) -> Guard {
        guard.parts[0].view().ticket().set_policy(entry_policy(&self.core.ended));
        guard
    }

    fn guard(&self, part: GuardPart) -> Guard {
        let token = part.view().token;
        Guard::new(smallvec![part], smallvec![self.entry.clone()], token)
    }

    fn hold_lease(&self) -> Duration {
        self.options.hold_lease(self.entry.session())
    }
}
