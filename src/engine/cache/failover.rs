//! Repeats the invalidations that a former primary may not have passed on.
//!
//! During a failover, clients move to the new primary at different times. A write lock that the old
//! one grants meanwhile invalidates nothing on the new one, where a cache may already hold the key.
//! So a client that moves acquires the locks of its writes once more.
//!
//! A partition can last for any time, and the client cannot tell when it began. So no write is too
//! old to repeat. To bound its memory, the client replaces the oldest names by their *stems*, the
//! text before the first colon, and invalidates everything that is cached under one of those stems.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};

use futures_util::future::AbortHandle;
use futures_util::{StreamExt, stream};
use lru::LruCache;
use tokio::time::{Instant, sleep};

use super::timing::{MIN_LOOKUP_TIMEOUT, UNMARKED_READER_TIME, WRITE_HISTORY};
use crate::engine::lease::owned::{OwnedTicket, Wait};
use crate::engine::lease::waiters::Waiters;
use crate::engine::session::Session;
use crate::engine::session::retry::RETRY_DELAY;
use crate::engine::session::window::Priority;
use crate::error::LockError;
use crate::protocol::volume::CoveredHold;
use crate::protocol::{Kind, LockInfo, TicketId, TicketTags, generation};
use crate::sync::MutexExt;
use crate::telemetry;

/// This many names are kept, however old they are.
const MIN_NAMES: usize = 10_000;

const MAX_NAMES: usize = 100_000;

/// With this many stems, all caches are cleared.
const MAX_STEMS: usize = 1000;

const MAX_CONCURRENT_WRITES: usize = 256;

pub struct RecentWrites(Mutex<State>);

struct State {
    names: LruCache<Arc<str>, Instant>,
    dropped: Stems,
    repetition: Option<AbortHandle>,
}

/// The stems of the names that were dropped.
#[derive(Clone, Default)]
struct Stems(BTreeSet<Arc<str>>);

impl Default for RecentWrites {
    fn default() -> Self {
        Self(Mutex::new(State {
            names: LruCache::unbounded(),
            dropped: Stems::default(),
            repetition: None,
        }))
    }
}

impl RecentWrites {
    pub fn record(&self, lock: &Arc<str>) {
        let (now, mut state) = (Instant::now(), self.0.lock_unpoisoned());
        let State { names, dropped, .. } = &mut *state;
        names.put(lock.clone(), now);
        while names.len() > MIN_NAMES
            && (names.len() > MAX_NAMES
                || names.peek_lru().is_some_and(|(_, at)| now - *at > WRITE_HISTORY))
            && let Some((name, _)) = names.pop_lru()
        {
            dropped.insert(&name);
        }
    }

    /// The names stay recorded, because the client can be sent back and forth. Each repetition
    /// therefore covers the previous one, and replaces it.
    pub fn repeat(&self, session: &Arc<Session>) {
        let mut state = self.0.lock_unpoisoned();
        let names = state.names.iter().map(|(lock, _)| lock);
        // A stem can be the name of an older client's `Cached`, whose hold is not marked.
        let locks = names.chain(&state.dropped.0).cloned().collect();
        let (weak, dropped) = (Arc::downgrade(session), state.dropped.clone());
        let repetition = session.tasks.spawn(async move {
            tokio::join!(repeat_all(&weak, locks), repeat_stems(&weak, &dropped))
        });
        if let Some(previous) = state.repetition.replace(repetition) {
            previous.abort();
        }
    }
}

impl Stems {
    fn insert(&mut self, name: &str) {
        if !self.includes(name) {
            self.0.insert(stem(name).into());
        }
    }

    fn includes(&self, name: &str) -> bool {
        self.0.len() >= MAX_STEMS || self.0.contains(stem(name))
    }
}

/// A cache and the locks of its keys have the same stem.
fn stem(name: &str) -> &str {
    name.split_once(':').map_or(name, |(stem, _)| stem)
}

/// Invalidates the values that may have had a dropped name.
async fn repeat_stems(weak: &Weak<Session>, dropped: &Stems) {
    if dropped.0.is_empty() {
        return;
    }
    // One write clears a keyed cache, which leaves little for the second listing.
    repeat_listed(weak, &format!("{}*", generation::PREFIX), |lock| {
        let cache = lock.name.strip_prefix(generation::PREFIX).and_then(|it| it.split_once(':'));
        cache.is_some_and(|(_index, cache)| dropped.includes(cache))
    })
    .await;
    // A `Cached` has no generation. The keys that have been loaded again by now are fresh.
    repeat_listed(weak, "*", |lock| {
        dropped.includes(&lock.name)
            && !lock.name.starts_with(generation::PREFIX)
            && lock.holders.iter().any(|it| may_be_single_value(&lock.name, &it.ticket))
    })
    .await;
}

/// Only a covered hold tells which kind of cache it belongs to.
fn may_be_single_value(lock: &str, ticket: &str) -> bool {
    match CoveredHold::parse(lock, ticket) {
        Some(hold) => hold.cache == lock,
        None => TicketId::parse(ticket).is_for_cache(),
    }
}

async fn repeat_listed(weak: &Weak<Session>, pattern: &str, filter: impl Fn(&LockInfo) -> bool) {
    let locks = loop {
        let Some(session) = weak.upgrade() else {
            return;
        };
        match session.with_retry(|backend| backend.inspect(pattern)).await.map_err(Into::into) {
            Ok(locks) => break locks,
            Err(LockError::Unavailable(_)) => sleep(RETRY_DELAY).await,
            Err(LockError::Closed) => return,
            Err(_) => return telemetry::invalidation_not_repeated(pattern),
        }
    };
    let names = locks.into_iter().filter(filter).map(|lock| Arc::from(lock.name));
    repeat_all(weak, Vec::from_iter(names)).await;
}

/// Works in passes, so that a shard that is down does not hold up the names on the others.
async fn repeat_all(weak: &Weak<Session>, mut locks: Vec<Arc<str>>) {
    while !locks.is_empty() {
        let attempts = stream::iter(locks).map(|lock| repeat(weak.upgrade(), lock));
        let remaining = attempts.buffer_unordered(MAX_CONCURRENT_WRITES);
        locks = remaining.filter_map(std::future::ready).collect().await;
    }
}

/// Returns the lock if the backend is unavailable.
async fn repeat(session: Option<Arc<Session>>, lock: Arc<str>) -> Option<Arc<str>> {
    match invalidate(&session?, &lock).await {
        Ok(true) | Err(LockError::Closed) => {}
        Err(LockError::Unavailable(_)) => {
            sleep(RETRY_DELAY).await;
            return Some(lock);
        }
        Ok(false) | Err(_) => telemetry::invalidation_not_repeated(&lock),
    }
    None
}

/// Returns `false` if a cache still had the lock at the deadline.
async fn invalidate(session: &Arc<Session>, lock: &Arc<str>) -> Result<bool, LockError> {
    // This paces the write too, which must not keep a place in the window while it waits.
    let (backend, name) = (session.backend.clone(), lock.clone());
    let listing = async move { backend.possible_holders(&name).await };
    let mut readers = session.in_window(lock, Priority::Background, listing).await?;
    readers.retain(|holder| holder.is_read);
    if readers.is_empty() {
        return Ok(true);
    }
    tracing::trace!(lock = &**lock, "repeating an invalidation after a failover");
    let is_cached = readers.iter().any(|it| TicketId::parse(&it.ticket).is_for_cache());
    let deadline = Instant::now()
        + if is_cached {
            MIN_LOOKUP_TIMEOUT
        } else {
            UNMARKED_READER_TIME
        };
    let (lease, tags) = (session.config.lease, TicketTags::default());
    let ticket = session.register(lock.clone(), Kind::Write, 1, None, lease, &tags);
    let mut write = OwnedTicket::new(session.clone(), ticket);
    let token = write.acquire(&Wait::new(&Waiters::default(), deadline)).await?;
    Ok(token.is_some() || !is_cached)
}
