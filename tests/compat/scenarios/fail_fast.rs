// A `fail_fast` lock leaves its releases to the background during an outage, and a waiter of the
// other build depends on them. Included by `rolling_upgrade.rs`, which defines `first_build` and
// `second_build`.

use std::time::Duration;

use anyhow::{Context, Result};
use support::proxy::Proxy;
use support::time::with_timeout;

/// The tickets outlast the test, so only a release removes them.
const LEASE: Duration = Duration::from_secs(300);

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let port = url.rsplit(':').next().and_then(|it| it.split('/').next());
    let port = port.context("a port in the URL")?;
    let proxy = Proxy::to(port.parse()?);
    let cut_off = first_build::Client::connect(url.replace(port, &proxy.port().to_string()))
        .namespace(namespace)
        .lease(LEASE)
        .await?;
    let other = second_build::Client::connect(url).namespace(namespace).await?;
    let guard = cut_off.fair_lock("held").fail_fast().await?;
    let token = guard.token();
    let next = tokio::spawn(other.fair_lock("held").lock());
    let _busy = other.fair_lock("busy").await?;
    let waiter = tokio::spawn(cut_off.fair_lock("busy").fail_fast().lock());
    wait_for_waiters!(other, "*", 2).await;

    proxy.refuse(true);
    proxy.disconnect();
    let waited = with_timeout("the failure", waiter).await?;
    assert!(
        matches!(waited, Err(first_build::LockError::Unavailable(_))),
        "{waited:?}"
    );
    with_timeout("unlock", guard.unlock()).await?;
    assert!(!next.is_finished(), "the lock was taken before its release");

    proxy.refuse(false);
    let next = with_timeout("the handoff", next).await??;
    assert!(next.token() > token, "the token fell");
    wait_for_waiters!(other, "busy", 0).await;
    Ok(())
}
