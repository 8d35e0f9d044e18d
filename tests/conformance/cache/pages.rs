//! `get_many_with`, `get_if_cached` and `clear_everywhere`.

use std::collections::HashMap;
use std::future::ready;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::Backend;
use futures_util::future::try_join_all;
use lockwright::{Cache, LoadError, LockError, Owner};
use support::time::{eventually, with_timeout};
use tokio::sync::oneshot;

use crate::Result;

/// A table in which every key but `absent` has the same value.
#[derive(Clone, Default)]
struct Table {
    value: Arc<AtomicU32>,
    queries: Arc<Mutex<Vec<String>>>,
}

impl Table {
    async fn page(&self, cache: &Cache<u32>, keys: &[&str]) -> Result<HashMap<String, u32>> {
        let select = |keys: Vec<String>| {
            self.queries.lock().unwrap().push(keys.concat());
            let rows = keys.into_iter().chain(["unasked".into()]).filter(|key| key != "absent");
            let value = self.value.load(SeqCst);
            ready(Ok::<Vec<_>, LockError>(
                rows.map(|key| (key, value)).collect(),
            ))
        };
        let page = with_timeout("the page", cache.get_many_with(keys, select)).await;
        let page = page.map_err(|error| match error {
            LoadError::Lock(error) => error,
            LoadError::Load(error) => Arc::unwrap_or_clone(error),
        })?;
        Ok(page.into_iter().map(|(key, value)| (key, *value)).collect())
    }

    fn take_queries(&self) -> Vec<String> {
        std::mem::take(&mut self.queries.lock().unwrap())
    }
}

pub async fn page_loads_only_its_missing_keys(backend: &Backend) -> Result {
    let (client, table) = (backend.client().await, Table::default());
    let cache = client.cache("c", 8);
    assert_eq!(table.page(&cache, &["b"]).await?.len(), 1);
    let page = table.page(&cache, &["c", "b", "absent", "a", "c"]).await?;
    assert_eq!(page, ["a", "b", "c"].map(|key| (key.to_owned(), 0)).into());
    assert!(table.page(&cache, &[]).await?.is_empty());
    table.page(&cache, &["a", "absent", "c"]).await?;
    assert_eq!(table.take_queries(), ["b", "aabsentc", "absent"]);
    assert_eq!(cache.get_if_cached("a").as_deref(), Some(&0));
    assert_eq!(cache.get_if_cached("unasked"), None);

    // The caller may be writing, so nothing is served from the cache or added to it.
    Owner::new().scope(table.page(&cache, &["a", "d"])).await?;
    cache.write("a").call(|_| table.page(&cache, &["a", "e"])).await?;
    assert_eq!(table.take_queries(), ["ad", "ae"]);
    assert_eq!(
        [cache.get_if_cached("a"), cache.get_if_cached("d")],
        [None, None]
    );

    let error = table.page(&cache, &["f", &"x".repeat(600)]).await.unwrap_err();
    assert!(matches!(error.downcast()?, LockError::Refused(_)));
    assert!(table.take_queries().is_empty());
    drop(cache);
    wait_until_no_locks(&client).await;
    Ok(())
}

pub async fn page_shares_loads_with_single_lookups(backend: &Backend) -> Result {
    let (cache, table) = (backend.client().await.cache("c", 8), Table::default());
    table.page(&cache, &["z"]).await?;
    let ((report, started), (finish, may_finish)) = (oneshot::channel(), oneshot::channel());
    let single = cache.get("b", async {
        let _ = report.send(());
        anyhow::Ok(may_finish.await?)
    });
    let page = async {
        started.await?;
        table.page(&cache, &["a", "b", "c"]).await
    };
    let finish = async {
        eventually("the other keys", || cache.get_if_cached("c").is_some()).await;
        anyhow::Ok(finish.send(7))
    };
    let (_, page, _) = tokio::try_join!(single, page, finish)?;
    assert_eq!((page["a"], page["b"]), (0, 7));
    assert_eq!(table.take_queries(), ["z", "ac"]);

    Ok(())
}

/// A page that waited for `b` while it held `a` would block the write of `a`.
pub async fn page_holds_nothing_while_it_waits(backend: &Backend) -> Result {
    let ([reader, writer], table) = (backend.clients().await, Table::default());
    let (cache, writes) = (reader.cache("c", 8), writer.cache::<u32>("c", 8));
    table.page(&cache, &["z"]).await?;
    let guard = writes.write("b").await?;
    let write = async {
        wait_for_waiters(&writer, "c:b", 1).await;
        with_timeout("the write", writes.write_all(["a", "c"]).lock())
            .await?
            .unlock()
            .await?;
        table.value.store(1, SeqCst);
        anyhow::Ok(guard.unlock().await?)
    };
    let (page, ()) = tokio::try_join!(table.page(&cache, &["a", "b", "c"]), write)?;
    assert_eq!((page["a"], page["b"], page["c"]), (0, 1, 0));
    Ok(())
}

pub async fn clearing_reaches_every_cache_of_that_name(backend: &Backend) -> Result {
    let ([one, other, importer], table) = (backend.clients().await, Table::default());
    let (caches, unrelated) = (
        [one.cache("c", 20), other.cache("c", 20)],
        one.cache("d", 20),
    );
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    // A value is not cached if the client learns of a new connection during its lookup.
    let fill = async {
        while unrelated.entry_count() < keys.len() {
            table.page(&unrelated, &keys).await?;
        }
        anyhow::Ok(())
    };
    with_timeout("the unrelated cache to fill", fill).await?;
    for version in 0..3 {
        for page in try_join_all(caches.iter().map(|cache| table.page(cache, &keys))).await? {
            assert!(page.values().all(|value| *value == version), "{page:?}");
        }
        assert!(caches.iter().all(|cache| cache.get_if_cached("h").is_some()));
        table.value.fetch_add(1, SeqCst);
        // One clearing comes from a process that has no entries.
        let cache = [importer.cache("c", 1), caches[0].clone()][version as usize % 2].clone();
        with_timeout("the clearing", cache.clear_everywhere()).await?;
        assert!(
            caches
                .iter()
                .all(|cache| keys.iter().all(|key| cache.get_if_cached(key).is_none()))
        );
    }
    eventually("the values to be freed", || {
        caches.iter().all(|it| it.entry_count() == 0)
    })
    .await;
    assert_eq!(unrelated.entry_count(), keys.len());
    Ok(())
}

pub async fn load_during_a_clearing_finishes_but_is_not_used_again(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let cache = one.cache("c", 8);
    let ((report, cleared), (finish, may_finish)) = (oneshot::channel(), oneshot::channel());
    let old = cache.get("a", async {
        other.cache::<u32>("c", 1).clear_everywhere().await?;
        let _ = report.send(());
        anyhow::Ok(may_finish.await?)
    });
    let new = async {
        cleared.await?;
        let value = cache.get("a", ready(anyhow::Ok(2))).await;
        let _ = finish.send(1);
        value
    };
    let (old, new) = with_timeout("the lookups", async { tokio::try_join!(old, new) }).await?;
    assert_eq!((*old, *new), (1, 2));
    assert_eq!(cache.get_if_cached("a").as_deref(), Some(&2));
    Ok(())
}
