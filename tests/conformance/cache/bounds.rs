//! `loaded_after`.

use client_support::caches::{get_or, load_of};
use client_support::harness::Backend;
use lockwright::Client;
use tokio::time::{Instant, sleep};

use crate::{MILLI, Result};

/// A stall can cost any cache its entries, so this repeats until it sees the hits.
pub async fn bound_rejects_only_earlier_loads(backend: &Backend) -> Result {
    let client = backend.client().await;
    for round in 0..10 {
        if has_hits_beside_a_bound(&client, round).await? {
            return Ok(());
        }
    }
    panic!("every round reloaded a value that met its bound");
}

/// Asserts that a bound rejects earlier loads, and returns whether the other lookups were hits.
async fn has_hits_beside_a_bound(client: &Client, round: u32) -> Result<bool> {
    let cache = client.cache(format!("c{round}"), 8);
    let single = client.rw_lock(format!("single{round}")).cached();
    cache.get("a", load_of(1)).await?;
    single.get(load_of(1)).await?;
    let now = Instant::now();
    let (bounded, single) = (
        cache.clone().loaded_after(now),
        single.loaded_after(now.into_std()),
    );
    assert_eq!(bounded.get_if_cached("a"), None);
    if get_or(&cache, "a", 9).await != 1 {
        return Ok(false);
    }
    sleep(MILLI).await;
    assert_eq!(get_or(&bounded, "a", 2).await, 2);
    assert_eq!(*single.get(load_of(2)).await?, 2);
    Ok(get_or(&bounded, "a", 3).await == 2 && *single.get(load_of(3)).await? == 2)
}
