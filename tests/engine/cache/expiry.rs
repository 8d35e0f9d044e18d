//! The age at which a value expires if the application sets none.

use std::future::ready;
use std::io;
use std::time::Duration;

use client_support::caches::{cached, get_or, load_of, setup};
use tokio::time::sleep;

use crate::{HOUR, Result, SECOND};

const FIVE_MINUTES: Duration = Duration::from_secs(300);

#[tokio::test(start_paused = true)]
async fn every_kind_of_cache_reloads_after_five_minutes() -> Result {
    let (cache, client, _) = setup(8).await;
    let (keyed, single) = (cache.clone().keyed(), client.rw_lock("single").cached());
    let get_all = async |value| {
        anyhow::Ok([
            *cache.get("a", load_of(value)).await?,
            *keyed.get(&7, load_of(value)).await?,
            *single.get(load_of(value)).await?,
        ])
    };
    get_all(1).await?;
    sleep(FIVE_MINUTES - SECOND).await;
    assert_eq!(get_all(2).await?, [1; 3]);
    sleep(SECOND).await;
    assert_eq!(get_all(3).await?, [3; 3]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn unlimited_handle_keeps_a_value_that_has_expired_for_others() {
    let (cache, ..) = setup(8).await;
    get_or(&cache, "a", 1).await;
    sleep(HOUR).await;
    assert_eq!(cached(&cache, "a"), None);
    assert_eq!(get_or(&cache.max_age(Duration::MAX), "a", 2).await, 1);
}

#[tokio::test(start_paused = true)]
async fn default_counts_from_the_age_of_a_refresh() {
    let cache = setup(8).await.0.refresh_after(HOUR);
    let get = async || cache.get_with("a", || ready(Err(io::Error::other("down")))).await;
    get_or(&cache, "a", 1).await;
    sleep(HOUR + FIVE_MINUTES - SECOND).await;
    assert!(get().await.is_ok());
    sleep(SECOND).await;
    assert!(get().await.is_err());
}
