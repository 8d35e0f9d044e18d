//! The data that every release can store, and its checks.

use std::time::Duration;

use anyhow::{Context, Result};
use lockwright::{Client, LockError};
use support::time::with_timeout;

pub const HOUR: Duration = Duration::from_secs(3600);
pub const VALUE: &str = "11 pairs, ü";

/// A fenced value is all that outlasts a ZooKeeper session. This is a record of one that
/// 0.1.0-first wrote, because its ZooKeeper client is slow to build.
pub const ZNODE: &str = "/stock%value";
pub const ZNODE_TOKEN: i64 = 640;
pub const ZNODE_DATA: &str = "640 11 pairs";

/// Stores what every release can store, closes the client, and checks it with the current build.
macro_rules! store_and_open_common_data {
    ($old:expr, $url:expr) => {{
        let token = $old.lock("stock").await?.token();
        let has_values = !$url.starts_with("redisson");
        if has_values {
            $old.fenced("stock").set(token, VALUE).await?;
        }
        let mut kept_token = None;
        if !$url.starts_with("zookeeper") {
            let guard = $old.lock("kept").await?;
            kept_token = Some(guard.token());
            guard.keep_for(HOUR).await?;
        }
        $old.close().await;

        let new = Client::connect($url).await?;
        let guard = with_timeout("the released lock", new.lock("stock").lock()).await?;
        assert!(guard.token() > token, "the token fell");
        guard.unlock().await?;
        if has_values {
            value_keeps_its_token(&new, token).await?;
        }
        if let Some(token) = kept_token {
            kept_hold_excludes(&new, token).await?;
        }
        new
    }};
}

pub async fn value_keeps_its_token(client: &Client, token: i64) -> Result<()> {
    let value = client.fenced("stock");
    assert_eq!(value.get().await?.as_deref(), Some(VALUE));
    assert_eq!(value.set(token - 1, "stale").await, Err(LockError::Lost));
    value.set(token + 1, "10 pairs").await?;
    assert_eq!(value.get().await?.as_deref(), Some("10 pairs"));
    Ok(())
}

pub async fn kept_hold_excludes(client: &Client, token: i64) -> Result<()> {
    let lock = client.lock("kept");
    assert!(lock.try_lock().await?.is_none());
    let seen = client.inspect("kept").await?.pop().context("the lock")?;
    assert!(seen.holders[0].client.ends_with("/kept"));
    assert!(seen.holders[0].left > Some(HOUR / 2));
    client.force_release(&seen).await?;
    let guard = with_timeout("the forced release", lock.lock()).await?;
    assert!(guard.token() > token, "the token fell");
    Ok(guard.unlock().await?)
}
