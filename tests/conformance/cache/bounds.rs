//! `loaded_after`.

use client_support::caches::{get_or, load_of};
use client_support::harness::Backend;
use tokio::time::{Instant, sleep};

use crate::{MILLI, Result};

pub async fn bound_rejects_only_earlier_loads(backend: &Backend) -> Result {
    let client = backend.client().await;
    let (cache, single) = (client.cache("c", 8), client.rw_lock("single").cached());
    cache.get("a", load_of(1)).await?;
    single.get(load_of(1)).await?;
    let now = Instant::now();
    let (bounded, single) = (
        cache.clone().loaded_after(now),
        single.loaded_after(now.into_std()),
    );
    assert_eq!(bounded.get_if_cached("a"), None);
    assert_eq!(get_or(&cache, "a", 9).await, 1);
    sleep(MILLI).await;
    for version in [2, 3] {
        assert_eq!(get_or(&bounded, "a", version).await, 2);
        assert_eq!(*single.get(load_of(version)).await?, 2);
    }
    Ok(())
}
