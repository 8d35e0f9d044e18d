//! Fenced values, which reject writes from earlier holders.

use client_support::harness::Backend;
use lockwright::LockError;
use support::time::with_timeout;

use crate::Result;

pub async fn stale_token_is_rejected(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let stock = one.fenced("stock");
    assert_eq!(stock.get().await?, None);
    let stale_token = one.lock("stock").await?.token();
    let guard = with_timeout("the lock", other.lock("stock").lock()).await?;
    stock.set(stale_token, "12").await?;
    other.fenced("stock").set(guard.token(), "11 \n").await?;
    assert_eq!(stock.set(stale_token, "12").await, Err(LockError::Lost));
    other.fenced("stock").set(guard.token(), "").await?;
    assert_eq!(stock.get().await?.as_deref(), Some(""));
    Ok(())
}

pub async fn deleted_value_still_rejects_stale_tokens(backend: &Backend) -> Result {
    let value = backend.client().await.fenced("a");
    value.delete(1).await?;
    assert_eq!(value.get().await?, None);
    value.set(5, "five").await?;
    assert_eq!(value.delete(4).await, Err(LockError::Lost));
    value.delete(6).await?;
    assert_eq!(value.set(5, "stale").await, Err(LockError::Lost));
    assert_eq!(value.get().await?, None);
    value.set(6, "").await?;
    assert_eq!(value.get().await?.as_deref(), Some(""));
    Ok(())
}
