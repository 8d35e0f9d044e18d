//! An invalidation within a transaction takes effect when that has ended.
//!
//! Waiting for the key any earlier could deadlock: its holder may need the transaction's rows, or its
//! connection. So the work only collects keys. Afterwards, one task acquires their write locks, and
//! keeps trying through an outage. A key beyond the client's bound is refused at once, which lets the
//! work roll back instead of leaving a stale value.

use std::collections::BTreeSet;
use std::future::ready;
use std::mem;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use futures_util::{FutureExt, StreamExt, stream};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::engine::{
    CallKind, CallStack, GuardView, LockEntry, LockTable, MAX_CONCURRENT_REQUESTS,
    UncancellableWork,
};
use crate::error::LockError;
use crate::locks::to_completion::{UnfinishedLocks, relock};
use crate::locks::validate::MAX_NAMES;
use crate::locks::{CallPath, Lock};
use crate::protocol::Kind;
use crate::runtime::join_all;
use crate::sync::MutexExt;
use crate::sync::atomic::Ordering::SeqCst;
use crate::telemetry;

/// How many invalidations of one client can be unfinished, over all its transactions.
const MAX_DEFERRED: usize = MAX_NAMES;

/// The keys that a transaction's work has invalidated. Dropping this starts their invalidation.
pub struct Invalidations {
    /// The write locks of the transaction itself, sorted by name. They need no other invalidation.
    written: Vec<Arc<LockEntry>>,
    /// The calls that enclose the transaction.
    callers: CallStack,
    /// One for each client that the keys belong to.
    batches: Mutex<Vec<Batch>>,
    pub unfinished: Unfinished,
}

/// The invalidations that the transaction's caller waits for. Each has a receiver.
#[derive(Clone, Default)]
pub struct Unfinished(watch::Sender<()>);

/// Keys of one client. Those that remain when this is dropped are logged as given up.
struct Batch {
    table: Arc<LockTable>,
    /// The names of the keys that are not invalidated yet.
    remaining: BTreeSet<Arc<str>>,
    /// Until the invalidation starts.
    keys: Vec<Key>,
    /// The latest error of a key that remains.
    failure: LockError,
    has_refused: bool,
    _delays_close: UncancellableWork,
}

struct Key {
    name: Arc<str>,
    lock: Lock,
    /// The guard of an enclosing call that writes this key. It suffices unless it is lost.
    enclosing: Option<GuardView>,
    delays_caller: Option<watch::Receiver<()>>,
}

impl Lock {
    /// Makes a write that changes nothing, on the write lock of one key.
    pub(crate) async fn invalidate(self) -> Result<(), LockError> {
        match Invalidations::current() {
            Some(invalidations) => invalidations.defer(&self),
            None => self.call_to_completion(|_| ready(Ok(()))).await,
        }
    }
}

/// Returns whether the running transaction has invalidated this key. Its work must then miss it.
pub fn is_invalidated(key: &LockEntry) -> bool {
    Invalidations::current().is_some_and(|invalidations| {
        let batches = invalidations.batches.lock_unpoisoned();
        batches
            .iter()
            .any(|it| Arc::ptr_eq(&it.table, key.table()) && it.remaining.contains(&key.name))
    })
}

impl Invalidations {
    pub fn new(written: Vec<Arc<LockEntry>>) -> Self {
        Self {
            written,
            callers: CallStack::current(),
            batches: Mutex::default(),
            unfinished: Unfinished::default(),
        }
    }

    fn current() -> Option<Arc<Self>> {
        CallStack::transaction()?.downcast().ok()
    }

    fn defer(&self, lock: &Lock) -> Result<(), LockError> {
        lock.validate()?;
        let (entry, acquire) = lock.acquires().next().expect("a key has one lock");
        let own = self.written.binary_search_by(|it| it.name.cmp(&entry.name));
        if own.is_ok_and(|index| Arc::ptr_eq(&self.written[index], entry)) {
            return Ok(());
        }
        let key = self.callers.clone().sync_scope(|| {
            let enclosing = acquire.enclosing(entry).map(|(view, _)| view);
            let enclosing = enclosing.filter(|view| view.kind == Kind::Write);
            // A caller that holds the key as a reader, or through its owner, would wait for itself.
            let can_wait = enclosing.is_some() || !acquire.is_reentry(entry);
            Key {
                name: entry.name.clone(),
                // A hold that another task passes on does not prove that the caches have released.
                lock: lock.clone().dedicated(),
                enclosing,
                delays_caller: can_wait.then(|| self.unfinished.0.subscribe()),
            }
        });

        let mut batches = self.batches.lock_unpoisoned();
        let index = batches.iter().position(|batch| Arc::ptr_eq(&batch.table, lock.table()));
        let index = index.unwrap_or(batches.len());
        if index == batches.len() {
            batches.push(Batch::new(lock.table().clone())?);
        }
        batches[index].add(key)
    }
}

impl Drop for Invalidations {
    fn drop(&mut self) {
        let batches = mem::take(&mut *self.batches.lock_unpoisoned());
        for batch in batches {
            batch.table.session.clone().tasks.spawn(batch.run());
        }
    }
}

impl Unfinished {
    /// Waits for the deferred keys, and until the `lost` write locks have been acquired again. Returns
    /// how many remain if none has finished for `limit`. They continue in the background.
    pub fn wait(self, lost: Vec<Arc<LockEntry>>, limit: Duration) -> BoxFuture<'static, usize> {
        let locks = lost.into_iter().map(|entry| Lock::new(Kind::Write, [entry]));
        // An enclosing call that still holds a name has kept the caches out.
        let locks = locks.filter(|lock| !lock.is_held_by_caller());
        let relocks = Vec::from_iter(locks.map(|lock| {
            let delays_caller = self.0.subscribe();
            relock(lock, None).map(|_| drop(delays_caller))
        }));
        Box::pin(async move {
            let mut finished = pin!(join(
                CallPath::empty().scope(join_all(relocks)),
                self.0.closed()
            ));
            let mut remaining = self.0.receiver_count();
            while timeout(limit, &mut finished).await.is_err() {
                match self.0.receiver_count() {
                    count if count == remaining => return count,
                    count => remaining = count,
                }
            }
            0
        })
    }
}

impl Batch {
    fn new(table: Arc<LockTable>) -> Result<Self, LockError> {
        let (lifecycle, no_locks) = (
            table.session.shutdown.lifecycle(),
            Weak::<UnfinishedLocks>::new(),
        );
        Ok(Self {
            _delays_close: lifecycle.begin_uncancellable(no_locks, CallStack::origin)?,
            table,
            remaining: BTreeSet::new(),
            keys: Vec::new(),
            failure: LockError::Closed,
            has_refused: false,
        })
    }

    fn add(&mut self, key: Key) -> Result<(), LockError> {
        let name = &key.name;
        if self.remaining.contains(name) {
            return Ok(());
        }
        let admit = |count: usize| (count < MAX_DEFERRED).then_some(count + 1);
        if self.table.deferred_invalidations.fetch_update(SeqCst, SeqCst, admit).is_ok() {
            self.remaining.insert(name.clone());
            self.keys.push(key);
            return Ok(());
        }
        let error = match self.remaining.len() {
            MAX_DEFERRED => LockError::Refused(format!(
                "a transaction can invalidate at most {MAX_DEFERRED} keys (call clear_everywhere \
                 after the transaction instead)"
            )),
            _ => LockError::Unavailable(format!(
                "{MAX_DEFERRED} invalidations of this client's transactions are still unfinished"
            )),
        };
        // The work could ignore the error, and commit.
        if !mem::replace(&mut self.has_refused, true) {
            telemetry::invalidation_given_up(name, 1, &error);
        }
        Err(error.naming(name))
    }

    async fn run(mut self) {
        // As uncancellable work, these acquires are admitted while the client is closing.
        let call = CallStack::default().call_as([], CallKind::Uncancellable);
        let attempt = |key: Key| {
            let relocked = call.stack().scope(relock(key.lock, key.enclosing));
            relocked
                .inspect(|_| drop(key.delays_caller))
                .map(|result| (key.name, result))
                .boxed()
        };
        let attempts = stream::iter(mem::take(&mut self.keys)).map(attempt);
        let mut results = attempts.buffer_unordered(MAX_CONCURRENT_REQUESTS).boxed();
        while let Some((name, result)) = results.next().await {
            match result {
                Ok(()) => {
                    self.remaining.remove(&name);
                    self.table.deferred_invalidations.fetch_sub(1, SeqCst);
                }
                Err(error) => self.failure = error,
            }
            // A client's tasks have no cooperative budget, and an acquire can be ready at once.
            yield_now().await;
        }
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if let Some(name) = self.remaining.first() {
            telemetry::invalidation_given_up(name, self.remaining.len(), &self.failure);
            self.table.deferred_invalidations.fetch_sub(self.remaining.len(), SeqCst);
        }
    }
}
