//! How the leader of a miss gets its key's read lock, or finds that it need not load after all.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::miss::Miss;
use super::read_lock::priority;
use crate::cache::entries::flight::{FlightLeader, Loaded};
use crate::cache::entries::protection::Protection;
use crate::engine::Validity;
use crate::error::LockError;

/// What a leader has before it loads.
#[allow(
    clippy::large_enum_variant,
    reason = "a box would cost each miss an allocation"
)]
pub enum Access<T> {
    /// The cached value is still valid.
    Revalidated(Arc<T>),
    Locked(Protection),
}

/// Removes the entry of a miss when dropped, if it is still lapsed.
struct RemoveLapsed<'a, T>(&'a Miss<'a, T>);

impl<T> Drop for RemoveLapsed<'_, T> {
    fn drop(&mut self) {
        let Self(miss) = self;
        miss.core.remove_if(miss.options, miss.key, Validity::Lapsed);
    }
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
        let protection = self.read_lock().lock().await?;
        Ok(self.reuse_or_load(leader, protection).await)
    }

    /// Like [`access`](Self::access), but returns `None` instead of queueing or failing.
    pub async fn try_access(&self, leader: &FlightLeader<T>) -> Option<Access<T>> {
        let validity =
            || self.core.store.find(self.key, |entry| Some(self.options.validity(entry)));
        while validity() == Some(Validity::Unconfirmed) {
            self.core
                .store
                .find(self.key, |entry| Some(entry.read.confirm(priority())))?
                .await
                .ok()?;
        }
        if let Some(value) = self.cached_value(leader) {
            return Some(Access::Revalidated(value));
        }
        let protection = self.read_lock().try_lock().await?;
        Some(self.reuse_or_load(leader, protection).await)
    }

    /// Returns the renewal that an entry needs after a disconnect.
    fn renewal(&self) -> Option<BoxFuture<'static, Result<(), LockError>>> {
        self.core.store.find(self.key, |entry| {
            (self.options.validity(entry) == Validity::Unconfirmed)
                .then(|| entry.read.revalidate(priority()))
        })
    }

    fn cached_value(&self, leader: &FlightLeader<T>) -> Option<Arc<T>> {
        let value = leader.close_if(|| self.core.valid_value(self.options, self.key));
        if value.is_none() {
            // A backend near its quota has no room for an old hold beside each new one.
            match self.entry.session().backend.is_near_quota() {
                true => self.core.remove_if(self.options, self.key, Validity::Invalid),
                false => self.core.remove_invalid(self.key),
            }
        }
        value
    }

    /// Gives a lapsed entry the new hold, if its old one shows that the key has not been written.
    ///
    /// That takes a second round trip. The entry is removed even if the caller leaves meanwhile, or
    /// callers that have time for only one would never cache the key again.
    async fn reuse_or_load(&self, leader: &FlightLeader<T>, protection: Protection) -> Access<T> {
        let _unless_reused = RemoveLapsed(self);
        let lapsed = self.core.store.find(self.key, |entry| {
            let generation = protection.generation.as_ref()?;
            let is_candidate = self.options.validity(entry) == Validity::Lapsed
                && generation.is_same_as(&entry.generation);
            let is_unbroken = || entry.read.is_unbroken();
            is_candidate.then(|| (entry.value.clone(), entry.loaded_at, is_unbroken()))
        });
        if let Some((value, at, is_unbroken)) = lapsed
            && is_unbroken.await
            && protection.is_intact()
        {
            tracing::trace!(lock = &*self.entry.name, "reusing a lapsed entry");
            let loaded = Loaded {
                value: Some(value.clone()),
                at,
                was_locked: true,
            };
            self.core.insert(leader, &loaded, Some(protection));
            return Access::Revalidated(value);
        }
        Access::Locked(protection)
    }
}
