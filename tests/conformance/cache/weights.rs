//! Caches with a limit on their weight. Each value is its own weight.

use std::future::ready;

use client_support::caches::load_of;
use client_support::harness::Backend;
use support::time::eventually;

use crate::Result;

pub async fn weight_limit_holds_after_each_lookup(backend: &Backend) -> Result {
    let client = backend.client().await;
    let cache = client.cache::<u32>("c", 1000).keyed::<u32>().max_weight(100, |_, value| *value);
    for key in 0..40 {
        let weight = key * 37 % 101;
        cache.get(&key, load_of(weight)).await?;
        assert!(cache.weighted_size() <= 100);
        // After a slow reply, entries are hidden until they are confirmed.
        eventually("the weights of the entries to add up", || {
            let values = (0..=key).filter_map(|key| cache.get_if_cached(&key));
            let total: u32 = values.map(|it| *it).sum();
            total >= weight && cache.weighted_size() == u64::from(total)
        })
        .await;
    }
    let load = |keys: Vec<u32>| ready(anyhow::Ok(keys.into_iter().map(|key| (key, 30))));
    assert_eq!(cache.get_many_with(50..60, load).await?.len(), 10);
    assert!(cache.weighted_size() <= 100);
    cache.write_all(0..60).await?.unlock().await?;
    assert_eq!(cache.weighted_size(), 0);
    Ok(())
}
