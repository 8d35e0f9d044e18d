//! `loaded_after`.

use client_support::caches::{get, get_or, setup};
use tokio::time::{Instant, sleep};

use crate::{HOUR, MILLI, Result, SECOND};

#[tokio::test(start_paused = true)]
async fn bound_only_tightens() {
    let (cache, ..) = setup(8).await;
    let early = Instant::now();
    sleep(SECOND).await;
    get_or(&cache, "a", 1).await;
    let late = Instant::now();
    sleep(SECOND).await;
    let handle = || cache.clone();
    assert!(handle().loaded_after(early).get_if_cached("a").is_some());
    for strict in [
        handle().loaded_after(late).loaded_after(early),
        handle().loaded_after(early).loaded_after(late),
        handle().loaded_after(late).max_age(HOUR).refresh_after(HOUR),
        handle().max_age(MILLI).loaded_after(early),
        handle().loaded_after(late + HOUR),
    ] {
        assert_eq!(strict.get_if_cached("a"), None);
    }
}

#[tokio::test(start_paused = true)]
async fn lookup_does_not_share_a_load_from_before_its_bound() -> Result {
    let (cache, ..) = setup(8).await;
    let later = async {
        sleep(SECOND).await;
        get(&cache.clone().loaded_after(Instant::now()), "a", 2, MILLI).await
    };
    let (first, second) = tokio::try_join!(get(&cache, "a", 1, 5 * SECOND), later)?;
    assert_eq!((*first, *second, get_or(&cache, "a", 3).await), (1, 2, 2));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn refreshed_value_is_as_old_as_the_start_of_its_load() -> Result {
    let cache = setup(8).await.0.refresh_after(SECOND);
    get_or(&cache, "a", 1).await;
    sleep(SECOND).await;
    get(&cache, "a", 2, 5 * SECOND).await?;
    sleep(SECOND).await;
    let bounded = cache.clone().loaded_after(Instant::now());
    sleep(5 * SECOND).await;
    assert_eq!(cache.get_if_cached("a").as_deref(), Some(&2));
    assert_eq!(get_or(&bounded, "a", 3).await, 3);
    Ok(())
}
