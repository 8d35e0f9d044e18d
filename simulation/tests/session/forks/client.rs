//! A client that caches and writes the rows of a shared table.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;

use super::link::{Link, Route};
use super::primary::Primary;
use crate::cache::Cache;
use crate::engine::{IdlePolicy, LockTable, MIN_WINDOW, Session, SessionConfig};
use crate::error::LockError;
use crate::{SECOND, pick};

/// How often each row has changed, which serves as its value.
pub type Table = Arc<Mutex<BTreeMap<String, u64>>>;

#[derive(Clone)]
pub struct Client {
    pub link: Arc<Link>,
    cache: Cache<u64>,
    table: Table,
}

impl Client {
    pub fn connect(index: usize, primary: &Arc<Primary>, route: Route, table: &Table) -> Self {
        let client_id = format!("c{index}");
        let (link, backend) = Link::open(primary, &client_id, route);
        let config = SessionConfig {
            client_id,
            namespace: None,
            lease: pick(&[6, 6, 30]) * SECOND,
            unavailable_after: 10 * SECOND,
            min_cache_window: MIN_WINDOW,
        };
        let idle_policy = pick(&[IdlePolicy::Retain, IdlePolicy::Release]);
        let locks = LockTable::new(Session::start(backend, config), idle_policy);
        Self {
            link,
            cache: Cache::new(locks, "rows".to_owned(), 100),
            table: table.clone(),
        }
    }

    /// Commits at the end of `duration`, even if the lock has been lost.
    pub async fn write(self, key: String, duration: Duration) {
        let write = self.cache.write(&key).call_to_completion(move |_| async move {
            sleep(duration).await;
            *self.table.lock().unwrap().entry(key).or_default() += 1;
            Ok::<_, LockError>(())
        });
        let result = write.await;
        assert!(
            matches!(result, Ok(()) | Err(LockError::Interrupted { .. })),
            "{result:?}"
        );
    }

    /// Returns whether the value was fresh, or `None` if the lookup has failed.
    pub async fn read(&self, key: &str) -> Option<bool> {
        let row = || self.table.lock().unwrap().get(key).copied().unwrap_or(0);
        let expected = row();
        let value = self.cache.get_with(key, || ready(Ok::<_, LockError>(row()))).await;
        Some(*value.ok()? >= expected)
    }
}
