//! One cached value, and the load that concurrent callers share.

use std::pin::pin;
use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use crate::engine::{CacheStatus, CachedRead};
use crate::error::LockError;
use crate::locks::lock::Lock;
use crate::owner::Owner;
use crate::protocol::Feature;
use crate::sync::MutexExt;

/// What the loading caller reports to the others. `None` while the load is running.
type Outcome<T> = Option<Result<Arc<T>, LockError>>;

pub struct Slot<T>(Mutex<State<T>>);

struct State<T> {
    entry: Option<Entry<T>>,
    /// The load in progress. It is cleared while its read lock is still held, so a caller that
    /// joins it cannot have seen a later write.
    load: Option<watch::Receiver<Outcome<T>>>,
}

struct Entry<T> {
    value: Arc<T>,
    read: CachedRead,
}

enum Role<T> {
    Leader(watch::Sender<Outcome<T>>),
    Follower(watch::Receiver<Outcome<T>>),
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self(Mutex::new(State {
            entry: None,
            load: None,
        }))
    }
}

impl<T> State<T> {
    fn valid_value(&self) -> Option<Arc<T>> {
        let entry = self.entry.as_ref()?;
        (entry.read.ticket.cache_status() == CacheStatus::Valid).then(|| entry.value.clone())
    }
}

impl<T> Slot<T> {
    pub fn hit(&self) -> Option<Arc<T>> {
        if Owner::current().is_some() {
            return None;
        }
        self.0.lock_unpoisoned().valid_value()
    }

    pub async fn miss<E: From<LockError>>(
        &self,
        read: &Lock,
        load: impl Future<Output = Result<T, E>>,
    ) -> Result<Arc<T>, E> {
        // A caller that holds the lock may be halfway through a write, and must not wait for
        // another caller's load, which in turn waits for the lock.
        if read.may_reenter() {
            let guard = read.lock().await?;
            let value = load.await?;
            return if guard.is_held() {
                Ok(Arc::new(value))
            } else {
                Err(LockError::Lost.into())
            };
        }
        read.session()
            .capabilities()
            .require(Feature::ContentionEvents)
            .map_err(LockError::from)?;
        loop {
            match self.join_load() {
                Role::Leader(followers) => {
                    let result = self.lead(read, load).await;
                    return match result {
                        Ok(Ok(value)) => {
                            followers.send_replace(Some(Ok(value.clone())));
                            Ok(value)
                        }
                        // The caller's error type cannot be shared, so a follower loads next.
                        Ok(Err(load_error)) => Err(load_error),
                        Err(error) => {
                            followers.send_replace(Some(Err(error.clone())));
                            Err(error.into())
                        }
                    };
                }
                Role::Follower(mut leader) => {
                    // Like a writer, a follower waits for the leader's read.
                    let _ = read
                        .as_write()
                        .with_deadlock_warning(pin!(leader.changed()))
                        .await;
                    if let Some(result) = leader.borrow().clone() {
                        return Ok(result?);
                    }
                }
            }
        }
    }

    /// Completes when `seen` can no longer be served without a request.
    pub async fn invalidated(&self, seen: &Arc<T>) {
        let ticket = match &self.0.lock_unpoisoned().entry {
            Some(entry) if Arc::ptr_eq(&entry.value, seen) => entry.read.ticket.clone(),
            _ => return,
        };
        ticket.cache_invalidated().await;
    }

    fn join_load(&self) -> Role<T> {
        let mut state = self.0.lock_unpoisoned();
        match &state.load {
            // A closed channel means that its leader has failed or was cancelled.
            Some(load) if load.has_changed().is_ok() => Role::Follower(load.clone()),
            _ => {
                let (sender, receiver) = watch::channel(None);
                state.load = Some(receiver);
                Role::Leader(sender)
            }
        }
    }

    async fn lead<E>(
        &self,
        read: &Lock,
        load: impl Future<Output = Result<T, E>>,
    ) -> Result<Result<Arc<T>, E>, LockError> {
        if let Some(value) = self.revalidate().await? {
            return Ok(Ok(value));
        }
        let guard = read.clone().dedicated().lock().await?;
        let value = match load.await {
            Ok(value) => Arc::new(value),
            Err(error) => return Ok(Err(error)),
        };
        let mut state = self.0.lock_unpoisoned();
        state.load = None;
        if !guard.is_held() {
            return Err(LockError::Lost);
        }
        state.entry = guard.into_cached_read().map(|read| Entry {
            value: value.clone(),
            read,
        });
        Ok(Ok(value))
    }

    /// Returns the existing value if its read lock is still held, and otherwise discards it.
    async fn revalidate(&self) -> Result<Option<Arc<T>>, LockError> {
        loop {
            let renewal = {
                let mut state = self.0.lock_unpoisoned();
                let Some(entry) = &state.entry else {
                    return Ok(None);
                };
                match entry.read.ticket.cache_status() {
                    CacheStatus::Unconfirmed => entry.read.revalidate(),
                    CacheStatus::Valid => {
                        let value = entry.value.clone();
                        state.load = None;
                        return Ok(Some(value));
                    }
                    CacheStatus::Invalid => {
                        // Run the value's destructor outside the mutex.
                        let _discarded = state.entry.take();
                        drop(state);
                        return Ok(None);
                    }
                }
            };
            renewal.await?;
        }
    }
}
