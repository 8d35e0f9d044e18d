//! A transaction commits only once the caches have been told.
//!
//! 1. **Before the commit**, each key gets an [`AnnouncedWrite`], unless a write lock of the caller holds it.
//!    The commit waits until all are queued, but for no holder, which may need the transaction's rows.
//! 2. **During the commit**, the writers keep their places, and take their locks as the caches release them.
//! 3. **After the commit**, each writer leaves as soon as no cache holds its key. `Ok` waits for that.
//!
//! # Values that are built from each other
//!
//! A load can look up another key. If the outer key is released while a cache still has the old inner
//! value, the outer one is rebuilt from that. So the writers first wait for each other, for [`GRACE`].
//! They cannot wait for longer, because the outer load that one waits for may need the key of another.
//! If they never held all keys at once, the invalidation is repeated. Each round corrects at least one more
//! level of nesting.

use std::future::pending;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, TryStreamExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::invalidate::{Holder, Invalidations, Key};
use crate::engine::cache_timing::{POLL_INTERVAL, load_limit, lookup_timeout};
use crate::engine::{AnnouncedWrite, Ending, UncancellableWork, invalidate_later};
use crate::error::LockError;
use crate::locks::to_completion::invalidate_unconfirmed;
use crate::runtime::{self, join_all};
use crate::telemetry;

/// How long the writers that have their locks wait for the others. A cache without a load releases sooner.
const GRACE: Duration = POLL_INTERVAL;

/// A key that is always being loaded would otherwise cause a round for each key of the transaction.
const MAX_ROUNDS: usize = 3;

/// How long after its limit a load can still be running.
const MARGIN: Duration = Duration::from_secs(1);

/// The invalidations of one transaction, from the end of its work.
pub struct Announcement {
    /// Those of the work.
    keys: Vec<Key>,
    /// The transaction's own write locks.
    written: Vec<Key>,
    writers: Vec<Writer>,
    /// The writers have had their time to wait for each other.
    has_waited: bool,
    _delays_caller: watch::Receiver<()>,
    _delays_close: Vec<UncancellableWork>,
}

struct Writer {
    key: Key,
    write: AnnouncedWrite,
}

/// For how long the caller of a committed transaction waits for its invalidations.
pub struct Patience {
    /// The key with the longest lease, which bounds its loads.
    key: Key,
    key_count: usize,
    committed_at: Instant,
}

impl Announcement {
    /// Takes the keys of the finished work. It sends nothing yet.
    pub fn new(invalidations: &Invalidations) -> Self {
        let delays_close = invalidations.delay_close();
        let (keys, written) = (invalidations.take(), invalidations.written.clone());
        let needs_writer = |key: &&Key| key.guard().is_none_or(|guard| !guard.is_held());
        Self {
            writers: keys.iter().chain(&written).filter(needs_writer).map(Writer::new).collect(),
            keys,
            written,
            has_waited: false,
            _delays_caller: invalidations.unfinished.subscribe(),
            _delays_close: delays_close,
        }
    }

    /// Returns every key that the commit can make stale.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.keys.iter().chain(&self.written)
    }

    /// Completes when each writer is queued, or has its lock.
    pub async fn enqueue(&mut self) -> Result<(), LockError> {
        match self.writers.is_empty() {
            true => Ok(()),
            false => self.enqueue_writers().await,
        }
    }

    /// A writer that is queued goes on to take its lock, because an unclaimed grant would expire.
    fn enqueue_writers(&mut self) -> BoxFuture<'_, Result<(), LockError>> {
        Box::pin(async move {
            let unqueued = watch::Sender::new(());
            let writers = self.writers.iter_mut().map(|Writer { write, .. }| {
                let is_unqueued = unqueued.subscribe();
                async move {
                    write.enqueue().await?;
                    drop(is_unqueued);
                    write.hold().await
                }
            });
            let held = FuturesUnordered::from_iter(writers).try_collect::<()>();
            tokio::select! {
                biased;
                result = held => result,
                () = unqueued.closed() => Ok(()),
            }
        })
    }

    /// Keeps the writers in their queues while `commit` runs. Only the database decides its result.
    pub async fn during<F: Future>(&mut self, commit: F) -> F::Output {
        let keep_queued = async {
            if !self.writers.is_empty() {
                hold_all(&mut self.writers).await;
            }
            pending().await
        };
        tokio::select! {
            biased;
            output = commit => output,
            never = keep_queued => never,
        }
    }

    /// Returns `None` if there is nothing to wait for.
    pub fn patience(&self) -> Option<Patience> {
        Some(Patience {
            key: self.keys().max_by_key(|key| key.lease)?.clone(),
            key_count: self.keys.len() + self.written.len(),
            committed_at: Instant::now(),
        })
    }

    /// Starts the invalidations, which continue in the background. The transaction releases its own
    /// locks only after this, because those too have to wait for the writers.
    pub async fn finish(mut self) {
        for Writer { key, .. } in self.writers.extract_if(.., |it| it.is_for_own_load()) {
            invalidate_later(key.session(), &key.entry.name);
        }
        if !self.written.is_empty() {
            self.wait_for_each_other().await;
        }
        if !self.keys.is_empty() || !self.writers.is_empty() {
            let session = self.keys().next().expect("a writer has a key").session().clone();
            // Not a task of that client, because the other keys can belong to one that stays open.
            runtime::spawn_on(session.tasks.runtime(), self.invalidate());
        }
    }

    async fn wait_for_each_other(&mut self) {
        if !mem::replace(&mut self.has_waited, true) && !self.writers.is_empty() {
            let _ = timeout(GRACE, hold_all(&mut self.writers)).await;
        }
    }

    async fn invalidate(mut self) {
        let unguarded = self.keys.iter().filter(|key| matches!(key.holder, Holder::None));
        let nested = Vec::from_iter(unguarded.chain(&self.written).cloned());
        let enclosed = Vec::from_iter(self.keys.iter().filter(|it| it.guard().is_some()).cloned());
        let rounds = async {
            let mut rounds_left = nested.len().min(MAX_ROUNDS);
            while self.finish_round().await == Ending::Late && rounds_left > 1 {
                tracing::trace!("a transaction invalidates its keys once more");
                rounds_left -= 1;
                (self.writers, self.has_waited) = (nested.iter().map(Writer::new).collect(), false);
            }
        };
        tokio::join!(biased; rounds, confirm_enclosing_writes(&enclosed));
    }

    /// Returns [`Ending::Held`] if the writers have held all their keys at once.
    async fn finish_round(&mut self) -> Ending {
        self.wait_for_each_other().await;
        let writers = self.writers.drain(..).map(|Writer { key, write }| async move {
            write.finish().await.map_err(|error| (key, error))
        });
        let (mut ending, mut failures) = (Ending::Held, Vec::new());
        for result in join_all(Vec::from_iter(writers)).await {
            match result {
                Ok(Ending::Held) => {}
                Ok(Ending::Late) => ending = Ending::Late,
                Err(failure) => failures.push(failure),
            }
        }
        if let Some((key, error)) = failures.first() {
            telemetry::invalidation_given_up(&key.entry.name, failures.len(), error);
        }
        ending
    }
}

/// Completes when each writer has its lock, or has failed. Its next attempt then reports that failure.
fn hold_all(writers: &mut [Writer]) -> BoxFuture<'_, ()> {
    join_all(Vec::from_iter(writers.iter_mut().map(|it| it.write.hold())))
        .map(drop)
        .boxed()
}

/// An enclosing call can have lost its write lock without knowing it.
async fn confirm_enclosing_writes(keys: &[Key]) {
    for keys in keys.chunk_by(|a, b| Arc::ptr_eq(a.session(), b.session())) {
        let names = keys.iter().map(Key::to_written).collect();
        invalidate_unconfirmed(keys[0].session(), names).await;
    }
}

impl Writer {
    fn new(key: &Key) -> Self {
        Self {
            write: AnnouncedWrite::new(key.session(), &key.entry.name, key.lease),
            key: key.clone(),
        }
    }

    /// Waiting for such a writer would be a deadlock.
    fn is_for_own_load(&self) -> bool {
        matches!(self.key.holder, Holder::Load)
    }
}

impl Patience {
    /// Waits for the `invalidations` of the transaction under `lock`, and logs it if they outlast that wait.
    ///
    /// An outage ends the wait only once every load from before the commit has been cancelled for its
    /// writer, and the lease of every cache that has missed the announcement has ended.
    pub async fn wait_for(self, lock: &str, invalidations: impl Future<Output = ()>) {
        let Self {
            key,
            key_count,
            committed_at,
        } = self;
        let outage = async {
            sleep_until(committed_at + load_limit(key.lease) + MARGIN).await;
            key.session().link.while_reachable(&key.entry.name, pending::<()>()).await
        };
        tokio::select! {
            biased;
            () = invalidations => return,
            _ = outage => {}
            () = sleep_until(committed_at + lookup_timeout(key.lease)) => {}
        }
        telemetry::invalidations_outlast_transaction(lock, key_count);
    }
}
