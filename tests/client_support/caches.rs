//! What the tests of caches share. Those that need no server run in virtual time.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;
use std::{fmt, io};

use futures_util::FutureExt;
use lockwright::{Cache, Client, LoadError, LockError};
use support::time::with_timeout;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::harness::Backend;
use crate::{HOUR, MILLI, Result};

pub type Lookup = std::result::Result<Arc<u32>, LoadError<LockError>>;

/// Counts loads, or stands in for a row.
#[derive(Clone, Default)]
pub struct Counter(pub Arc<AtomicU32>);

impl Counter {
    pub fn get(&self) -> u32 {
        self.0.load(SeqCst)
    }

    /// Counts at once, and returns the new count after `delay`.
    pub fn load(&self, delay: Duration) -> impl Future<Output = io::Result<u32>> + use<> {
        let count = self.0.fetch_add(1, SeqCst) + 1;
        sleep(delay).map(move |()| Ok(count))
    }
}

pub async fn setup(capacity: usize) -> (Cache<u32>, Client, Client) {
    let [client, other] = Backend::memory().clients().await;
    (client.cache("c", capacity), client, other)
}

/// Looks up `key`, with a load that takes `delay`.
pub async fn get(cache: &Cache<u32>, key: &str, value: u32, delay: Duration) -> Lookup {
    cache.get_with(key, || sleep(delay).map(move |()| Ok(value))).await
}

/// Returns the cached value, or caches `value`.
pub async fn get_or(cache: &Cache<u32>, key: &str, value: u32) -> u32 {
    let value = cache.get_with(key, || ready(io::Result::Ok(value))).await;
    *value.unwrap()
}

pub async fn try_get(cache: &Cache<u32>, key: &str, value: u32) -> Result<u32> {
    Ok(*cache.get(key, ready(anyhow::Ok(value))).await?)
}

pub async fn load_of(value: u32) -> Result<u32> {
    Ok(value)
}

/// Returns the output, and the whole seconds that it took.
pub async fn timed<T>(future: impl Future<Output = T>) -> (T, u64) {
    let started = Instant::now();
    let output = timeout(10 * HOUR, future).await.expect("the wait should end");
    (output, started.elapsed().as_secs())
}

pub fn is_timeout(result: &Lookup) -> bool {
    matches!(result, Err(LoadError::Lock(LockError::TimedOut { .. })))
}

/// Returns how many tickets are ahead of a new reader, signals included.
pub async fn queue_length(client: &Client, name: &str) -> u64 {
    let (report, mut reports) = mpsc::unbounded_channel();
    let read = client.rw_lock(name).read().on_wait(move |ahead| _ = report.send(ahead));
    tokio::select! {
        _ = read.lock() => 0,
        Some(ahead) = reports.recv() => ahead,
    }
}

/// A typed key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Id(pub u32, pub u32);

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

pub fn cached(cache: &Cache<u32>, key: &str) -> Option<u32> {
    cache.get_if_cached(key).as_deref().copied()
}

/// Repeats a lookup until its value is served without a request. With several servers, a client can
/// connect to another one after its first lookup, and must then confirm that value.
pub async fn fill(cache: &Cache<u32>, key: &str, value: u32) -> Result {
    with_timeout("a cached value", async {
        while cached(cache, key) != Some(value) {
            assert_eq!(try_get(cache, key, value).await?, value);
        }
        Ok(())
    })
    .await
}

/// Repeats a lookup until its load runs. The sender then makes that load return.
pub async fn start_refresh(cache: &Cache<u32>, key: &str) -> Result<oneshot::Sender<u32>> {
    loop {
        let ((start, started), (finish, finished)) = (oneshot::channel(), oneshot::channel());
        let refresh = async move {
            let _ = start.send(());
            finished.await
        };
        assert_eq!(*cache.get_with(key, || refresh).await?, 1);
        if started.await.is_ok() {
            return Ok(finish);
        }
        sleep(10 * MILLI).await;
    }
}
