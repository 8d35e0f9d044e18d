//! What 0.1.2 added, except `cli_support`, which is exempt from semantic versioning.

#[cfg(feature = "cli")]
mod cli;
mod signatures;
mod values;

use lockwright::{CallPath, LoadError, current_slot};

use super::*;

pub async fn check(target: &Target, a: &Client, b: &Client) -> TestResult {
    step(skipped_calls(a, b)).await?;
    step(call_paths(a)).await?;
    step(long_labels(a, b)).await?;
    if !target.is(&["redisson"]) {
        step(batches(a, b)).await?;
    }
    Ok(())
}

async fn skipped_calls(a: &Client, b: &Client) -> TestResult {
    let attempt = |client: &Client| client.lock("skipped").try_call(|_| ready(TestResult::Ok(7)));
    let nested = a
        .lock("skipped")
        .try_call(async |_| TestResult::Ok([attempt(a).await?, attempt(b).await?]));
    assert_eq!(nested.await?, Some([Some(7), None]));
    assert_eq!(attempt(b).await?, Some(7));
    Ok(())
}

async fn call_paths(a: &Client) -> TestResult {
    let lock = a.lock("path");
    let work = lock.call(async |_| {
        let (path, is_held) = (CallPath::current(), || lock.is_held_by_caller());
        assert!(!CallPath::empty().sync_scope(is_held));
        assert!(CallPath::empty().sync_scope(|| path.sync_scope(is_held)));
        Ok(())
    });
    work.await
}

async fn long_labels(a: &Client, b: &Client) -> TestResult {
    let guard = a.lock("truncated").label("ü".repeat(21)).await?;
    let seen = b.inspect("truncated").await?.remove(0);
    assert_eq!(seen.holders[0].label, Some("ü".repeat(20)));
    Ok(guard.unlock().await?)
}

async fn batches(a: &Client, b: &Client) -> TestResult {
    let cache = a.cache::<u8>("pages", 10);
    let get = |value: u8| {
        cache.get_many_with(["pen", "absent"], move |keys: Vec<String>| {
            let present = keys.into_iter().filter(|key| key == "pen");
            ready(Ok::<_, String>(present.map(move |key| (key, value))))
        })
    };
    assert_eq!(cache.get_if_cached("pen"), None);
    for value in [1, 2] {
        assert_eq!(
            Vec::from_iter(get(value).await?),
            [("pen".to_owned(), Arc::new(1))]
        );
    }
    assert_eq!(cache.get_if_cached("pen"), Some(Arc::new(1)));
    b.cache::<u8>("pages", 10).clear_everywhere().await?;
    assert_eq!(cache.get_if_cached("pen"), None);
    assert_eq!(*get(3).await?["pen"], 3);
    Ok(())
}
