//! Fenced values, which reject writes from earlier holders.

use client_support::harness::Backend;
use futures_util::future::join_all;
use lockwright::{Client, LockError};
use support::time::with_timeout;

use crate::Result;

pub async fn stale_token_is_rejected(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let stock = one.fenced("stock");
    assert_eq!(stock.peek().await?, None);
    let stale_token = one.lock("stock").await?.token();
    let guard = with_timeout("the lock", other.lock("stock").lock()).await?;
    stock.set(stale_token, "12").await?;
    other.fenced("stock").set(guard.token(), "11 \n").await?;
    assert_eq!(stock.set(stale_token, "12").await, Err(LockError::Lost));
    other.fenced("stock").set(guard.token(), "").await?;
    assert_eq!(stock.peek().await?.as_deref(), Some(""));
    Ok(())
}

pub async fn get_rejects_earlier_tokens_from_then_on(backend: &Backend) -> Result {
    let [stale, next] = backend.clients().await.map(|client| client.fenced("a"));
    // Without a value, only the token is stored.
    assert_eq!(stale.get(1).await?, None);
    assert_eq!((next.get(2).await?, next.get(2).await?), (None, None));
    assert_eq!(stale.set(1, "stale").await, Err(LockError::Lost));
    assert_eq!(stale.get(1).await, Err(LockError::Lost));
    assert_eq!(stale.peek().await?, None);

    // Redis reads the last of these through another connection.
    for (token, text) in (2..).zip(["", "stale", "large", " ü\n", &"x".repeat(5000)]) {
        next.set(token, text).await?;
        assert_eq!(next.get(token + 1).await?.as_deref(), Some(text));
        assert_eq!(stale.set(token, "lost").await, Err(LockError::Lost));
        assert_eq!(stale.get(token).await, Err(LockError::Lost));
        assert_eq!(stale.peek().await?.as_deref(), Some(text));
    }
    Ok(())
}

/// Three holders overlap, and each appends its token to a value that starts out absent.
pub async fn racing_holders_lose_no_update(backend: &Backend) -> Result {
    let clients: [Client; 3] = backend.clients().await;
    for round in 0..20 {
        let name = &format!("race-{round}");
        let append = async |client: &Client, token: i64| {
            // Varies which step of one holder meets which step of another.
            for _ in 0..round % 5 * (token - 1) {
                client.fenced(name).peek().await?;
            }
            let text = client.fenced(name).get(token).await?.unwrap_or_default();
            client.fenced(name).set(token, &format!("{text}{token}")).await
        };
        let appends = clients.iter().zip(1..).map(|(client, token)| append(client, token));
        let mut accepted = String::new();
        for (result, token) in join_all(appends).await.into_iter().zip(1..) {
            match result {
                Ok(()) => accepted += &format!("{token}"),
                Err(LockError::Lost) if token < 3 => {}
                Err(error) => return Err(error.into()),
            }
        }
        assert_eq!(clients[0].fenced(name).peek().await?, Some(accepted));
    }
    Ok(())
}

pub async fn deleted_value_still_rejects_stale_tokens(backend: &Backend) -> Result {
    let value = backend.client().await.fenced("a");
    value.delete(1).await?;
    assert_eq!(value.peek().await?, None);
    value.set(5, "five").await?;
    assert_eq!(value.delete(4).await, Err(LockError::Lost));
    value.delete(6).await?;
    assert_eq!(value.set(5, "stale").await, Err(LockError::Lost));
    assert_eq!(value.peek().await?, None);
    assert_eq!(value.get(7).await?, None);
    assert_eq!(value.set(6, "stale").await, Err(LockError::Lost));
    value.set(7, "").await?;
    assert_eq!(value.peek().await?.as_deref(), Some(""));
    Ok(())
}
