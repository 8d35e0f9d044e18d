//! How a cache learns that an entry's hold has ended.

use std::mem;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::engine::session::ticket::{CacheHold, EndObserver, Role, SharedDeadline, Ticket};
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// Tells a cache which of its values it can free.
#[derive(Default, Debug)]
pub struct EndedEntries {
    ended: Mutex<Ended>,
    has_any: AtomicBool,
    added: Notify,
}

#[derive(Default, Debug)]
pub struct Ended {
    /// The names of the entries' locks.
    pub names: Vec<Arc<str>>,
    /// A hold on the cache as a whole has ended, which can affect any entry.
    pub has_generation: bool,
}

#[derive(Debug)]
struct GenerationObserver(Arc<EndedEntries>);

impl EndedEntries {
    /// Returns the role of a value's hold, which reports its end here.
    pub fn entry_role(self: &Arc<Self>, volume: Option<Arc<Ticket>>) -> Role {
        let observer = self.clone();
        Role::Entry(CacheHold { volume, observer })
    }

    pub(super) fn generation_role(
        self: &Arc<Self>,
        volume: Option<Arc<Ticket>>,
        now: Instant,
    ) -> Role {
        let observer = Arc::new(GenerationObserver(self.clone()));
        Role::Generation(CacheHold { volume, observer }, SharedDeadline::new(now))
    }

    fn add_generation(&self) {
        self.add(|ended| ended.has_generation = true);
    }

    /// Takes no lock.
    pub fn is_empty(&self) -> bool {
        !self.has_any.load(SeqCst)
    }

    pub fn take(&self) -> Ended {
        let mut ended = self.ended.lock_unpoisoned();
        self.has_any.store(false, SeqCst);
        mem::take(&mut ended)
    }

    /// Completes if a hold has ended since the last call completed.
    pub async fn added(&self) {
        self.added.notified().await;
    }

    fn add(&self, change: impl FnOnce(&mut Ended)) {
        let mut ended = self.ended.lock_unpoisoned();
        change(&mut ended);
        self.has_any.store(true, SeqCst);
        drop(ended);
        self.added.notify_one();
    }
}

impl EndObserver for EndedEntries {
    fn on_end(&self, lock: &Arc<str>) {
        self.add(|ended| ended.names.push(lock.clone()));
    }
}

impl EndObserver for GenerationObserver {
    fn on_end(&self, _lock: &Arc<str>) {
        self.0.add_generation();
    }
}
