// A cache does not renew its entries after a reconnect, so it relies on a writer of the other build
// to ask again. Included by `rolling_upgrade.rs`, which defines `first_build` and `second_build`.

use std::future::ready;
use std::time::Duration;

use anyhow::{Context, Result};
use support::proxy::Proxy;
use support::time::with_timeout;

/// The reader outlasts the test, so the writer gets the lock only if the reader releases it.
const LEASE: Duration = Duration::from_secs(300);

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let port = url.rsplit(':').next().and_then(|it| it.split('/').next());
    let port = port.context("a port in the URL")?;
    let proxy = Proxy::to(port.parse()?);
    let reader = first_build::Client::connect(url.replace(port, &proxy.port().to_string()))
        .namespace(namespace)
        .await?;
    let writer = second_build::Client::connect(url).namespace(namespace).await?;
    let cache = reader.cache::<u8>("rates", 8).lease(LEASE);
    let get = |key, loaded| cache.get(key, ready(anyhow::Ok(loaded)));
    get("written", 1).await?;
    get("idle", 1).await?;

    proxy.refuse(true);
    proxy.disconnect();
    let write = tokio::spawn(writer.cache::<u8>("rates", 8).write("written").fair().lock());
    wait_for_waiters!(writer, "rates:written", 1).await;
    proxy.refuse(false);
    with_timeout("the writer", write).await??.unlock().await?;

    assert_eq!(*get("written", 2).await?, 2, "the value is stale");
    assert_eq!(*get("idle", 2).await?, 1, "the entry was not confirmed");
    Ok(())
}
