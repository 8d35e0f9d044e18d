//! What `Client::close` waits for, and for how long.

use std::future::pending;

use client_support::clients::connect_patiently;
use client_support::harness::Backend;
use futures_util::FutureExt;
use lockwright::Client;
use support::time::with_timeout;
use tokio::sync::oneshot;

use crate::{Result, SECOND};

pub async fn write_that_outlasts_close_is_not_revoked(backend: &Backend) -> Result {
    let connect = Client::connect(backend.url()).unavailable_after(SECOND);
    let (closing, other) = (connect_patiently(connect).await, backend.client().await);
    let (report, started) = oneshot::channel();
    let write = closing.lock("a").call_to_completion(|_| {
        let _ = report.send(());
        pending::<Result>()
    });
    let write = tokio::spawn(write);
    with_timeout("the write to start", started).await?;
    // A waiter makes the backend send an event about the hold.
    let waiter = closing.close().then(|()| other.lock("a").try_lock_for(2 * SECOND));
    assert!(waiter.await?.is_none());
    assert!(!write.is_finished());
    Ok(())
}
