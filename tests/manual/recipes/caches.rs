//! The recipes for caches.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use lockwright::{Client, KeyedCache};
use tokio::time::{Instant, sleep};

use super::hosts;

extracted!("docs/recipes.md", tag_time);
extracted!("src/cache/keyed.rs", Token, get_token);

const SECOND: Duration = Duration::from_secs(1);

/// Counts the queries, each of which takes a second.
#[derive(Clone, Default)]
struct Source(Arc<AtomicU64>);

impl Source {
    fn query<T>(&self, result: Option<T>) -> impl Future<Output = Result<T>> + use<T> {
        let queries = self.0.clone();
        async move {
            queries.fetch_add(1, Relaxed);
            sleep(SECOND).await;
            result.context("the source is down")
        }
    }

    fn take_count(&self) -> u64 {
        self.0.swap(0, Relaxed)
    }
}

async fn write(client: &Client, cache: &str, key: &str) -> Result<()> {
    client
        .cache::<()>(cache, 1)
        .write(key)
        .call_to_completion(async |_| Ok(()))
        .await
}

#[tokio::test(start_paused = true)]
async fn write_of_a_tag_reloads_only_its_keys() -> Result<()> {
    let (hosts, source) = (hosts().await?, Source::default());
    let (pages, tags) = (
        hosts[0].cache("pages", 100).keyed(),
        hosts[0].cache("tags", 10).keyed(),
    );
    let get = async |key: usize, version: u32| {
        let tag = ["even", "odd"][key % 2];
        let since = tag_time(&tags, &tag).await?;
        // The paused clock would give a value the same age as its tag, which counts as too old.
        sleep(SECOND / 100).await;
        let pages = pages.clone().loaded_after(since);
        anyhow::Ok(*pages.get_with(&key, || source.query(Some(version))).await?)
    };
    let get_all = |version| try_join_all((0..4).map(move |key| get(key, version)));
    assert_eq!(get_all(1).await?, [1; 4]);
    assert_eq!(get_all(2).await?, [1; 4]);
    write(&hosts[1], "tags", "odd").await?;
    assert_eq!(get_all(3).await?, [1, 3, 1, 3]);
    assert_eq!(get_all(4).await?, [1, 3, 1, 3]);

    // A lookup after the write must not share a load from before it.
    let after_write = async {
        sleep(SECOND / 2).await;
        write(&hosts[1], "tags", "odd").await?;
        get(5, 6).await
    };
    assert_eq!(tokio::try_join!(get(5, 5), after_write)?, (5, 6));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn tags_and_tokens_outlast_the_default_age() -> Result<()> {
    let (hosts, source) = (hosts().await?, Source::default());
    let (tokens, tags) = (
        hosts[0].cache("tokens", 10).keyed(),
        hosts[0].cache("tags", 10).keyed(),
    );
    let (since, lifetime) = (tag_time(&tags, &1).await?, 3600 * SECOND);
    for _ in 0..3 {
        get_token(&tokens, &1, || source.query(Some(Token { lifetime }))).await?;
        sleep(400 * SECOND).await;
    }
    assert_eq!(source.take_count(), 1);
    assert_eq!(tag_time(&tags, &1).await?, since);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn each_token_is_reloaded_after_its_own_lifetime() -> Result<()> {
    let hosts = hosts().await?;
    let tokens = hosts[0].cache("tokens", 10).keyed();
    let count_loads = async |key, lifetime| {
        let (source, started) = (Source::default(), Instant::now());
        while started.elapsed() < 90 * SECOND {
            get_token(&tokens, &key, || source.query(Some(Token { lifetime }))).await?;
            sleep(SECOND).await;
        }
        anyhow::Ok(source.take_count())
    };
    let loads = tokio::try_join!(count_loads(1, 20 * SECOND), count_loads(2, 60 * SECOND))?;
    assert_eq!(loads, (5, 2));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn tags_combine_with_refresh_and_expiry() -> Result<()> {
    let (hosts, source) = (hosts().await?, Source::default());
    let (tokens, tags) = (
        hosts[0].cache("tokens", 10).keyed(),
        hosts[0].cache("tags", 10).keyed(),
    );
    // The lifetime in hours stands for the version.
    let get = async |hours: u32| {
        let (shop, brand) = (tag_time(&tags, &1).await?, tag_time(&tags, &2).await?);
        let tokens = tokens.clone().loaded_after(shop).refresh_after(SECOND).loaded_after(brand);
        let lifetime = hours * 3600 * SECOND;
        let load = || source.query(Some(Token { lifetime }));
        anyhow::Ok(get_token(&tokens, &7, load).await?.lifetime.as_secs() / 3600)
    };
    for (hours, tag) in [(1, "1"), (2, "2"), (3, "1"), (4, "2")] {
        for _ in 0..3 {
            assert_eq!(get(hours).await?, u64::from(hours));
        }
        // The last lookup has started a refresh, which ends after the write.
        write(&hosts[1], "tags", tag).await?;
    }
    Ok(())
}
