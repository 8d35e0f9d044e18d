//! `call_to_completion`, which neither its caller nor a loss can cut short.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use tokio::sync::oneshot;

use crate::Result;
use crate::caches::load_of;
use crate::clients::wait_for_waiters;
use crate::harness::Backend;

pub async fn cancelled_write_leaves_no_stale_value(backend: &Backend) -> Result {
    let [reader, writer] = backend.clients().await;
    let (cache, row) = (reader.cache("c", 8), Arc::new(AtomicU32::new(1)));
    let select = || load_of(row.load(SeqCst));
    cache.get("a", load_of(1)).await?;

    let ((started, has_started), (commit, may_commit)) = (oneshot::channel(), oneshot::channel());
    let updated = row.clone();
    let write = writer.cache::<u32>("c", 8).write_all(["b", "a", "b"]);
    tokio::select! {
        _ = has_started => {}
        result = write.call_to_completion(|_| async move {
            started.send(()).unwrap();
            may_commit.await?;
            anyhow::Ok(updated.swap(2, SeqCst))
        }) => panic!("{result:?}"),
    }
    let (value, committed) = tokio::join!(cache.get_with("a", select), async {
        wait_for_waiters(&writer, "c:a", 1).await;
        anyhow::Ok(commit.send(()).is_ok())
    });
    assert!(committed?, "the write was cancelled");
    assert_eq!(*value?, 2);
    Ok(())
}
