// A cache of the first build, and a writer of the second. The writer must find the reader's volume
// lease from the entry's ticket alone. Included by `rolling_upgrade.rs`, which defines `first_build`
// and `second_build`.

use std::time::Duration;

use anyhow::{Context, Result};
use support::proxy::Proxy;
use support::time::with_timeout;
use tokio::time::sleep;

/// A covered hold has a lease of ten minutes, whatever the cache's own lease.
const LONGER_THAN_A_PLAIN_LEASE: Duration = Duration::from_secs(300);
/// A writer checks the volume lease after 20 ms, and again after a second.
const TWO_CHECKS: Duration = Duration::from_millis(1200);

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    live_reader_keeps_its_entries(url, namespace).await?;
    crashed_reader_blocks_a_writer_for_one_lease(url, namespace).await
}

async fn load(value: u8) -> Result<u8> {
    Ok(value)
}

async fn is_covered(observer: &second_build::Client, name: &str) -> Result<bool> {
    let lock = observer.inspect(name).await?.pop();
    let holder = lock.and_then(|mut lock| lock.holders.pop());
    Ok(holder.is_some_and(|holder| holder.left > Some(LONGER_THAN_A_PLAIN_LEASE)))
}

async fn live_reader_keeps_its_entries(url: &str, namespace: &str) -> Result<()> {
    let reader = first_build::Client::connect(url).namespace(namespace).await?;
    let writer = second_build::Client::connect(url).namespace(namespace).await?;
    let cache = reader.cache("eu:prices", 8);
    let written = writer.cache::<u8>("eu:prices", 8);
    let before = written.write("busy").await?.token();
    cache.get("idle", load(1)).await?;
    assert!(is_covered(&writer, "eu:prices:idle").await?);

    // A running load cannot give way, so the writer has time to check whether its reader is alive.
    // A fair one stays in the queue meanwhile.
    let mut write = None;
    let slow_load = async {
        assert!(is_covered(&writer, "eu:prices:busy").await?);
        let write = write.insert(tokio::spawn(written.write("busy").fair().lock()));
        wait_for_waiters!(writer, "eu:prices:busy", 1).await;
        sleep(TWO_CHECKS).await;
        assert!(!write.is_finished(), "a live reader's hold was revoked");
        load(1).await
    };
    cache.get("busy", slow_load).await?;
    let guard = with_timeout("the writer", write.context("the load ran")?).await??;
    let token = guard.token();
    assert!(token > before);
    guard.unlock().await?;

    assert_eq!(*cache.get("busy", load(2)).await?, 2);
    assert_eq!(*cache.get("idle", load(2)).await?, 1);
    assert!(cache.write("busy").await?.token() > token);
    Ok(())
}

async fn crashed_reader_blocks_a_writer_for_one_lease(url: &str, namespace: &str) -> Result<()> {
    let port = url.rsplit(':').next().and_then(|it| it.split('/').next());
    let port = port.context("a port in the URL")?;
    let proxy = Proxy::to(port.parse()?);
    let reader = first_build::Client::connect(url.replace(port, &proxy.port().to_string()))
        .namespace(namespace)
        .await?;
    let writer = second_build::Client::connect(url).namespace(namespace).await?;
    let cache = reader.cache("users", 8).lease(Duration::from_secs(3));
    let before = cache.write("ann").await?.token();
    // A stall of the machine can end so short a volume lease, and the entry with it.
    with_timeout("a covered entry", async {
        while !is_covered(&writer, "users:ann").await? {
            // Unlike a local invalidation, this has the same name in both builds.
            cache.invalidate_everywhere("ann").await?;
            cache.get("ann", load(1)).await?;
        }
        anyhow::Ok(())
    })
    .await?;

    // To the server, a client that can no longer reach it has crashed.
    drop(proxy);
    let write = writer.cache::<u8>("users", 8).write("ann");
    let guard = with_timeout("the volume lease to expire", write.lock()).await?;
    assert!(guard.token() > before);
    let lookup = std::pin::pin!(cache.get("ann", load(2)));
    let hit = futures_util::FutureExt::now_or_never(lookup);
    assert!(!matches!(hit, Some(Ok(_))), "a value outlived its lease");
    Ok(guard.unlock().await?)
}
