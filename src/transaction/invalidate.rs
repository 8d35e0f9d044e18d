//! The keys that a transaction's work invalidates.
//!
//! Waiting for a key within the work could deadlock: its holder may need the transaction's rows, or its
//! connection. So the work only collects keys, which are [announced](super::announce) before the commit.
//!
//! That takes a request for each key, while the transaction holds its rows. So if a cache has more than
//! [`MAX_KEYS_PER_CACHE`], the locks of its [generation] replace them, which clears it in every process.

use std::collections::BTreeMap;
use std::future::ready;
use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;

use crate::engine::{CallStack, GuardView, LockEntry, LockTable, Session, UncancellableWork};
use crate::error::LockError;
use crate::locks::to_completion::{Written, invalidate_unconfirmed};
use crate::locks::{Guard, Lock};
use crate::protocol::{Kind, generation};
use crate::sync::MutexExt;

/// A clearing reloads every value in use, so this is as high as a short transaction can afford.
const MAX_KEYS_PER_CACHE: usize = 500;

/// What a transaction shares with its work.
pub struct Invalidations {
    /// The write locks of the transaction itself, sorted by name.
    pub written: Vec<Key>,
    /// The calls that enclose the transaction.
    callers: CallStack,
    /// One for each client that the keys belong to.
    batches: Mutex<Vec<Batch>>,
    /// The caller waits until this has no receiver.
    pub unfinished: watch::Sender<()>,
}

/// The write lock of a cached value, or of a cache's generation.
#[derive(Clone)]
pub struct Key {
    pub entry: Arc<LockEntry>,
    pub lease: Duration,
    pub holder: Holder,
}

/// Which of the calls around the work holds a key.
#[derive(Clone)]
pub enum Holder {
    None,
    /// This guard keeps the caches out, unless it is lost.
    Writer(GuardView),
    /// The key's own load, which cannot end before the transaction has.
    Load,
}

/// Keys of one client.
struct Batch {
    table: Arc<LockTable>,
    keys: BTreeMap<Arc<str>, Key>,
    /// For each cache, the names of the keys that need a writer.
    caches: BTreeMap<Arc<str>, Extent>,
    delays_close: UncancellableWork,
}

/// How much of one cache is invalidated.
enum Extent {
    Keys(Vec<Arc<str>>),
    Everything,
}

impl Lock {
    /// Makes a write that changes nothing, on the write lock of one key of `cache`.
    pub(crate) async fn invalidate(self, cache: Arc<str>) -> Result<(), LockError> {
        match Invalidations::current() {
            Some(invalidations) => invalidations.defer(&self, cache),
            None => self.call_to_completion(|_| ready(Ok(()))).await,
        }
    }
}

/// Returns whether the running transaction has invalidated this key of `cache`. Its work must then miss it.
pub fn is_invalidated(cache: &str, key: &LockEntry) -> bool {
    Invalidations::current().is_some_and(|invalidations| {
        let batches = invalidations.batches.lock_unpoisoned();
        batches.iter().filter(|it| Arc::ptr_eq(&it.table, key.table())).any(|batch| {
            batch.keys.contains_key(&key.name)
                || matches!(batch.caches.get(cache), Some(Extent::Everything))
        })
    })
}

impl Key {
    pub fn session(&self) -> &Arc<Session> {
        self.entry.session()
    }

    pub fn guard(&self) -> Option<&GuardView> {
        match &self.holder {
            Holder::Writer(guard) => Some(guard),
            Holder::None | Holder::Load => None,
        }
    }

    pub fn to_written(&self) -> Written {
        Written {
            name: self.entry.name.clone(),
            enclosing: self.guard().cloned(),
        }
    }
}

impl Invalidations {
    pub fn new(guard: &Guard) -> Self {
        let names = guard.status().views().iter().zip(&guard.entries);
        let written = names.filter(|(view, _)| view.kind == Kind::Write).map(|(view, entry)| Key {
            entry: entry.clone(),
            lease: view.lease(),
            holder: Holder::Writer(view.clone()),
        });
        Self {
            written: written.collect(),
            callers: CallStack::current(),
            batches: Mutex::default(),
            unfinished: watch::Sender::default(),
        }
    }

    fn current() -> Option<Arc<Self>> {
        CallStack::transaction()?.downcast().ok()
    }

    /// Makes `close` wait, in each client that has a key.
    pub fn delay_close(&self) -> Vec<UncancellableWork> {
        let own = self.written.first().map(|key| key.session().shutdown.lifecycle().delay_close());
        let batches = self.batches.lock_unpoisoned();
        batches.iter().map(|batch| batch.delays_close.clone()).chain(own).collect()
    }

    /// Returns the keys that the work has invalidated so far. The caller then has to invalidate them.
    pub fn take(&self) -> Vec<Key> {
        let batches = mem::take(&mut *self.batches.lock_unpoisoned());
        batches.into_iter().flat_map(|batch| batch.keys.into_values()).collect()
    }

    fn defer(&self, lock: &Lock, cache: Arc<str>) -> Result<(), LockError> {
        lock.validate()?;
        let (entry, acquire) = lock.acquires().next().expect("a key has one lock");
        let own = self.written.binary_search_by(|it| it.entry.name.cmp(&entry.name));
        if own.is_ok_and(|index| Arc::ptr_eq(&self.written[index].entry, entry)) {
            return Ok(());
        }
        let is_loaded =
            || self.callers.loads().any(|it| it.names.binary_search(&entry.name).is_ok());
        let holder = match self.callers.clone().sync_scope(|| acquire.enclosing(entry)) {
            Some((view, _)) if view.kind == Kind::Write => Holder::Writer(view),
            _ if is_loaded() => Holder::Load,
            _ => Holder::None,
        };
        let key = Key {
            entry: entry.clone(),
            lease: acquire.lease(entry),
            holder,
        };

        let mut batches = self.batches.lock_unpoisoned();
        let index = batches.iter().position(|batch| Arc::ptr_eq(&batch.table, lock.table()));
        let index = index.unwrap_or(batches.len());
        if index == batches.len() {
            batches.push(Batch::new(lock.table().clone()));
        }
        batches[index].add(cache, key);
        Ok(())
    }
}

/// Invalidates the keys that were never announced. Work that has failed can have committed by itself, and
/// a task that it has spawned can add a key late.
impl Drop for Invalidations {
    fn drop(&mut self) {
        for batch in mem::take(&mut *self.batches.lock_unpoisoned()) {
            let (session, delays_caller) =
                (batch.table.session.clone(), self.unfinished.subscribe());
            session.clone().tasks.spawn(async move {
                let first = batch.keys.keys().next().expect("a batch has a key").clone();
                let names = batch.keys.values().map(Key::to_written);
                // Failed transactions would otherwise pile up for as long as an outage lasts.
                let invalidation = invalidate_unconfirmed(&session, names.collect());
                session.link.while_reachable(&first, invalidation).await;
                drop((batch.delays_close, delays_caller));
            });
        }
    }
}

impl Batch {
    fn new(table: Arc<LockTable>) -> Self {
        Self {
            delays_close: table.session.shutdown.lifecycle().delay_close(),
            table,
            keys: BTreeMap::new(),
            caches: BTreeMap::new(),
        }
    }

    fn add(&mut self, cache: Arc<str>, key: Key) {
        let (name, lease) = (key.entry.name.clone(), key.lease);
        let extent = self.caches.entry(cache.clone()).or_insert(Extent::Keys(Vec::new()));
        let Extent::Keys(names) = extent else {
            return;
        };
        let needs_writer = key.guard().is_none();
        if self.keys.insert(name.clone(), key).is_none() && needs_writer {
            names.push(name);
        }
        if names.len() <= MAX_KEYS_PER_CACHE {
            return;
        }
        for name in names {
            self.keys.remove(name);
        }
        *extent = Extent::Everything;
        for name in generation::lock_names(&*self.table.session.backend, &cache) {
            let (entry, holder) = (self.table.entry(name), Holder::None);
            let name = entry.name.clone();
            self.keys.insert(
                name,
                Key {
                    entry,
                    lease,
                    holder,
                },
            );
        }
    }
}
