//! Repeats the invalidations that a former primary may not have passed on.
//!
//! During a failover, clients move to the new primary at different times. A write lock that the old
//! one grants meanwhile invalidates nothing on the new one, where a cache may already hold the key.
//! So a client that moves acquires the locks of its recent writes once more.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use lru::LruCache;
use tokio::time::{Instant, sleep};

use crate::engine::lease::owned::{OwnedTicket, Wait};
use crate::engine::lease::waiters::Waiters;
use crate::engine::session::Session;
use crate::engine::session::retry::RETRY_DELAY;
use crate::error::LockError;
use crate::protocol::{Kind, TicketId, TicketTags};
use crate::sync::MutexExt;
use crate::telemetry;

/// How far back from the client's last write its writes are repeated. Sentinel demotes a former
/// primary about ten seconds after a failover, and a cluster after its node timeout of 15 s.
const HISTORY: Duration = Duration::from_secs(60);

/// After this long without a write, no former primary has granted any.
const MAX_AGE: Duration = Duration::from_secs(10 * 60);

const MAX_NAMES: usize = 100_000;
const MAX_CONCURRENT_WRITES: usize = 256;

/// How long one repetition waits for its lock, or for the backend.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The same if no reader is marked as a cache. A released client's cache may still be among them, and
/// releases at once. Other readers must not keep a writer waiting that the application did not ask for.
const UNMARKED_TIMEOUT: Duration = Duration::from_millis(500);

pub struct RecentWrites(Mutex<LruCache<Arc<str>, Instant>>);

impl Default for RecentWrites {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl RecentWrites {
    pub fn record(&self, lock: &Arc<str>) {
        let (now, mut writes) = (Instant::now(), self.0.lock_unpoisoned());
        writes.put(lock.clone(), now);
        while writes.len() > MAX_NAMES
            || writes.peek_lru().is_some_and(|(_, at)| now - *at > HISTORY)
        {
            writes.pop_lru();
        }
    }

    /// The names stay recorded, because a Sentinel that lags can send the client back and forth.
    pub fn repeat(&self, session: &Arc<Session>) {
        let writes = self.0.lock_unpoisoned();
        let recent = writes.iter().take_while(|(_, at)| at.elapsed() < MAX_AGE);
        let locks: Vec<_> = recent.map(|(lock, _)| lock.clone()).collect();
        drop(writes);
        let weak = Arc::downgrade(session);
        let repetitions =
            stream::iter(locks).for_each_concurrent(MAX_CONCURRENT_WRITES, move |lock| {
                let session = weak.upgrade();
                async move {
                    if let Some(session) = session {
                        repeat(&session, &lock).await;
                    }
                }
            });
        session.tasks.spawn(repetitions);
    }
}

async fn repeat(session: &Arc<Session>, lock: &Arc<str>) {
    let deadline = Instant::now() + TIMEOUT;
    let is_done = loop {
        match invalidate(session, lock, deadline).await {
            Err(LockError::Unavailable(_)) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
            result => break matches!(result, Ok(true) | Err(LockError::Closed)),
        }
    };
    if !is_done {
        telemetry::invalidation_not_repeated(lock);
    }
}

/// Returns `false` if a cache still had the lock at the deadline.
async fn invalidate(
    session: &Arc<Session>,
    lock: &Arc<str>,
    deadline: Instant,
) -> Result<bool, LockError> {
    let info = session.with_retry(|backend| backend.inspect_one(lock)).await?;
    let readers: Vec<_> =
        info.iter().flat_map(|info| &info.holders).filter(|it| it.is_read).collect();
    if readers.is_empty() {
        return Ok(true);
    }
    let is_cached = readers.iter().any(|it| TicketId::parse(&it.ticket).is_for_cache());
    let deadline = if is_cached {
        deadline
    } else {
        Instant::now() + UNMARKED_TIMEOUT
    };
    let (lease, tags) = (session.config.lease, TicketTags::default());
    let ticket = session.register(lock.clone(), Kind::Write, 1, None, lease, &tags);
    let mut write = OwnedTicket::new(session.clone(), ticket);
    let token = write.acquire(&Wait::new(&Waiters::default(), deadline)).await?;
    Ok(token.is_some() || !is_cached)
}
