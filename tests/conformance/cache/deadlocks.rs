//! Lookups within locks and loads, which can wait for each other.

use std::sync::Arc;

use client_support::caches::try_get;
use client_support::clients::wait_until_no_locks;
use client_support::harness::Backend;
use futures_util::future::join_all;
use lockwright::{Client, LockError};
use support::time::with_timeout_after;
use tokio::sync::Barrier;

use crate::{Result, SECOND};

pub async fn writes_that_look_up_each_others_keys_end(backend: &Backend) -> Result {
    let clients: [Client; 3] = backend.clients().await;
    let (keys, all_hold) = (["a", "b", "c"], Arc::new(Barrier::new(3)));
    try_get(&clients[0].cache("c", 8), "supported", 0).await?;
    let writes = clients.iter().enumerate().map(|(index, client)| {
        let (cache, all_hold) = (client.cache("c", 8), all_hold.clone());
        cache.write(keys[index]).call_to_completion(move |_| async move {
            all_hold.wait().await;
            try_get(&cache, keys[(index + 1) % 3], 1).await
        })
    });
    let results = with_timeout_after("the writes", 6 * SECOND, join_all(writes)).await;
    let errors: Vec<_> = results.into_iter().filter_map(|it| it.err()).collect();
    assert_eq!(errors.len(), 1, "{errors:?}");
    for error in errors {
        assert!(
            matches!(error.downcast_ref(), Some(LockError::TimedOut { .. })),
            "{error}"
        );
    }
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}
