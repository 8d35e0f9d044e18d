//! Fenced values in the format from before the first release, which commit 3657dff wrote.

use lockwright::{Client, LockError};
use support::server::Server;

use crate::Result;

const VALUE: &str = " two lines,\nspaces, a \0 and 日本語 ";
const WRITERS: &str = "6f1c2a9e-3b7d-4e58-9a41-0c5d8e2f7b63:7";

/// Stores what that commit leaves after a write under the lock `key`, and returns the token.
fn store_old_value(server: &Server, key: &str, value: &str) -> Result<i64> {
    let mut redis = server.connection();
    // The last token of a block of 64 that starts at the server's time in microseconds.
    let time = redis.ok(&["TIME"]).strings();
    let token = time[0].parse::<i64>()? * 1_000_000 + time[1].parse::<i64>()? + 63;
    let stored = token.to_string();
    let fenced = format!("{key}:fenced");
    redis.ok(&["SET", "lw:layout", "1"]);
    redis.ok(&["SET", &format!("{key}:token"), &stored, "PX", "86400000"]);
    redis.ok(&[
        "HSET", &fenced, "token", &stored, "value", value, "writers", WRITERS,
    ]);
    Ok(token)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn old_values_are_read_whole_and_accept_new_tokens() -> Result {
    let server = Server::start();
    for (name, key, value) in [
        ("order:42", "lw:{order:42}", VALUE),
        ("{a} 100%7B/é", "lw:{%7Ba%7D 100%257B/é}", VALUE),
        ("empty", "lw:{empty}", ""),
    ] {
        let old_token = store_old_value(&server, key, value)?;
        let client = Client::connect(format!("{}?namespace=lw", server.url())).await?;
        let fenced = client.fenced(name);
        assert_eq!(
            fenced.set(old_token - 1, "stale").await,
            Err(LockError::Lost)
        );
        assert_eq!(fenced.get().await?.as_deref(), Some(value), "{name}");

        let guard = client.lock(name).await?;
        fenced.set(guard.token(), "new").await?;
        assert_eq!(fenced.set(old_token, "stale").await, Err(LockError::Lost));
        assert_eq!(fenced.get().await?.as_deref(), Some("new"), "{name}");
        guard.unlock().await?;
        assert!(client.inspect("*").await?.is_empty());
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn old_values_are_absent_in_the_default_namespace() -> Result {
    let server = Server::start();
    store_old_value(&server, "lw:{order:42}", VALUE)?;
    let client = Client::connect(server.url()).await?;
    assert_eq!(client.fenced("order:42").get().await?, None);
    Ok(())
}
