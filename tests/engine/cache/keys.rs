//! Caches with typed keys.

use std::error::Error;
use std::fmt;
use std::future::ready;
use std::time::Duration;

use client_support::caches::{Id, get_or, load_of, setup};
use lockwright::{Client, KeyedCache, LockError};

use crate::Result;

#[tokio::test(start_paused = true)]
async fn page_loads_and_returns_typed_keys() -> Result {
    let (untyped, ..) = setup(8).await;
    let (cache, mut asked) = (untyped.clone().keyed::<Id>(), Vec::new());
    get_or(&untyped, "1-1", 10).await;
    let load = |ids: Vec<Id>| {
        asked.push(ids);
        ready(anyhow::Ok([(Id(1, 2), 20), (Id(9, 9), 90)]))
    };
    let page = cache.get_many_with([Id(1, 3), Id(1, 1), Id(1, 2), Id(1, 2)], load).await?;
    assert_eq!(asked, [[Id(1, 2), Id(1, 3)]]);
    assert_eq!(
        (page.len(), *page[&Id(1, 1)], *page[&Id(1, 2)]),
        (2, 10, 20)
    );

    assert_eq!(
        cache.clone().max_age(Duration::ZERO).get_if_cached(&Id(1, 1)),
        None
    );
    cache.invalidate_locally(&Id(1, 1));
    assert_eq!(cache.entry_count(), 1);
    cache.clear_locally();
    assert_eq!(untyped.entry_count(), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn integer_keys_have_their_usual_text() {
    let (cache, ..) = setup(8).await;
    for key in [i64::MIN, -1, 0, 7, i64::MAX] {
        get_or(&cache, &key.to_string(), 1).await;
        assert!(cache.clone().keyed().get_if_cached(&key).is_some());
    }
    assert!(cache.clone().keyed().get_if_cached(&7_u32).is_some());
    assert!(cache.keyed().get_if_cached(&u64::MAX).is_none());
}

#[tokio::test(start_paused = true)]
async fn key_of_any_length_has_its_whole_text() -> Result {
    struct Suffixed(String);
    impl fmt::Display for Suffixed {
        fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
            write!(f, "{}/7", self.0)
        }
    }
    let (untyped, ..) = setup(8).await;
    for length in 0..100 {
        let (start, text) = ("é".repeat(length), "é".repeat(length) + "/7");
        untyped.get(&text, load_of(length as u32)).await?;
        let value = untyped.clone().keyed().get_if_cached(&Suffixed(start));
        assert_eq!(value.as_deref(), Some(&(length as u32)));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn write_of_no_keys_is_refused() {
    let (cache, ..) = setup(8).await;
    for write in [
        cache.write_all([""; 0]),
        cache.keyed::<u64>().write_all([0; 0]),
    ] {
        assert!(matches!(write.await, Err(LockError::Refused(_))));
    }
}

/// rustc fails to prove some futures `Send` if their error is a box.
#[tokio::test(start_paused = true)]
async fn typed_lookups_can_be_spawned() -> Result {
    type Boxed<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
    async fn select(ids: Vec<u64>) -> Boxed<Vec<(u64, u32)>> {
        Ok(ids.into_iter().map(|id| (id, 1)).collect())
    }
    async fn one() -> Boxed<u32> {
        Ok(1)
    }
    let cache: KeyedCache<u64, u32> = setup(8).await.0.keyed();
    let task = tokio::spawn(async move {
        let ids = vec![1, 2];
        assert!(cache.get_many_with(&ids, select).await.is_ok());
        assert!(cache.get_many_with([3], select).await.is_ok());
        assert!(cache.get_with(&4, one).await.is_ok());
        assert!(cache.get(&5, one()).await.is_ok());
        cache.entry_count()
    });
    assert_eq!(task.await?, 5);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn overlong_key_is_refused_with_its_cache_and_limit() -> Result {
    let cache = Client::connect("memory://").await?.cache::<u32>("search", 8);
    let (longest, overlong) = ("k".repeat(505), "k".repeat(506));
    assert_eq!(*cache.get_with(&longest, || load_of(1)).await?, 1);
    let load_all = |_| ready(anyhow::Ok([]));
    for error in [
        cache.get(&overlong, load_of(1)).await.unwrap_err().to_string(),
        cache.get_with(&overlong, || load_of(1)).await.unwrap_err().to_string(),
        cache.get_many_with(["a", &overlong], load_all).await.unwrap_err().to_string(),
    ] {
        let expected = r#"506 bytes for cache "search": expected at most 505 bytes"#;
        assert!(error.contains(expected), "{error}");
    }
    let write = cache.write(&overlong).call_to_completion(|_| load_of(1));
    assert!(write.await.unwrap_err().to_string().contains("search:kkk"));
    Ok(())
}
