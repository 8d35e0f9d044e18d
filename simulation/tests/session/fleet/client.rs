//! One process of a fleet, and what its application does. The operations own their state, so they
//! can be spawned.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::sleep;

use super::backend::BatchingBackend;
use super::connection::Connection;
use super::rows::Rows;
use super::{Fleet, LEASE, UNAVAILABLE_AFTER};
use crate::cache::{Cache, LoadError};
use crate::engine::{IdlePolicy, LockTable, Session, SessionConfig};
use crate::error::LockError;
use crate::locks::Lock;
use crate::protocol::{BackendHandle, Kind};

const LOAD_TIME: Duration = Duration::from_millis(2);
const WRITE_TIME: Duration = Duration::from_millis(5);

pub type Outcome = Result<(), LockError>;
type Operation = BoxFuture<'static, Outcome>;

#[derive(Clone)]
pub struct Client {
    pub table: Arc<LockTable>,
    pub cache: Cache<u64>,
    pub(super) connection: Arc<Connection>,
    rows: Arc<Rows>,
}

pub async fn work(length: Duration) -> Outcome {
    sleep(length).await;
    Ok(())
}

impl Client {
    pub(super) fn connect(fleet: &Fleet, client_id: String) -> Self {
        let (sender, events) = unbounded_channel();
        let connection = Connection::open(&fleet.server, &client_id, fleet.round_trip, sender);
        let backend = BatchingBackend::start(&connection, &client_id, fleet.listings.clone());
        let config = SessionConfig {
            client_id,
            namespace: None,
            lease: LEASE,
            unavailable_after: UNAVAILABLE_AFTER,
            min_cache_window: fleet.min_cache_window,
        };
        let session = Session::start(BackendHandle { backend, events }, config);
        let table = LockTable::new(session, IdlePolicy::Release);
        Self {
            cache: Cache::new(table.clone(), "c".to_owned(), 10_000),
            table,
            connection,
            rows: fleet.rows.clone(),
        }
    }

    pub fn lock(&self, kind: Kind, name: impl ToString) -> Lock {
        Lock::new(kind, [self.table.entry(name.to_string())])
    }

    pub fn get(&self, key: usize) -> Operation {
        self.get_with(key, work(LOAD_TIME))
    }

    /// The load reads its row, and then runs `rest`.
    pub fn get_with(
        &self,
        key: usize,
        rest: impl Future<Output = Outcome> + Send + 'static,
    ) -> Operation {
        let (cache, rows) = (self.cache.clone(), self.rows.clone());
        Box::pin(async move {
            let check = rows.begin_lookup(key);
            let load = || {
                let version = rows.load(key);
                async move { rest.await.map(|()| version) }
            };
            check(*cache.get_with(&name(key), load).await.map_err(flatten)?);
            Ok(())
        })
    }

    pub fn page(&self, keys: Range<usize>) -> Operation {
        let (cache, rows) = (self.cache.clone(), self.rows.clone());
        Box::pin(async move {
            let checks: Vec<_> = keys.clone().map(|key| rows.begin_lookup(key)).collect();
            let load = |names: Vec<String>| {
                let row = |name: String| (name.clone(), rows.load(name.parse().unwrap()));
                let found: Vec<_> = names.into_iter().map(row).collect();
                async move { work(LOAD_TIME).await.map(|()| found) }
            };
            let page = cache.get_many_with(keys.clone().map(name), load).await.map_err(flatten)?;
            keys.zip(checks).for_each(|(key, check)| check(*page[&name(key)]));
            Ok(())
        })
    }

    pub fn write(&self, key: usize) -> Operation {
        self.commit(self.cache.write(&name(key)), vec![key], WRITE_TIME)
    }

    pub fn write_all(&self, keys: Vec<usize>, length: Duration) -> Operation {
        let lock = self.cache.write_all(keys.iter().copied().map(name));
        self.commit(lock, keys, length)
    }

    /// Changes rows without a lock, and then clears the cache everywhere.
    pub async fn import(&self, keys: Range<usize>) -> Outcome {
        let versions: Vec<_> = keys.clone().map(|key| self.rows.commit(key)).collect();
        self.cache.clear_everywhere().await?;
        keys.zip(versions)
            .for_each(|(key, version)| self.rows.make_visible(key, version));
        Ok(())
    }

    /// To the server and the other clients, this is a crash.
    pub fn kill(&self) {
        self.connection.cut();
    }

    /// From now on, it receives only replies. It stays subscribed.
    pub fn lose_messages(&self) {
        self.connection.lose_messages();
    }

    pub async fn close(&self) {
        self.table.session.close().await;
    }

    fn commit(&self, lock: Lock, keys: Vec<usize>, length: Duration) -> Operation {
        let rows = self.rows.clone();
        Box::pin(lock.call_to_completion(move |held| async move {
            sleep(length).await;
            if !held.is_held() {
                return Err(LockError::Lost);
            }
            keys.into_iter().for_each(|key| rows.make_visible(key, rows.commit(key)));
            Ok(())
        }))
    }
}

fn name(key: usize) -> String {
    format!("{key:05}")
}

fn flatten(error: LoadError<LockError>) -> LockError {
    match error {
        LoadError::Lock(error) => error,
        LoadError::Load(error) => (*error).clone(),
    }
}
