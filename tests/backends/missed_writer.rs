//! A writer that queues while a cache is disconnected, and so sends its first message in vain.

use std::time::Duration;

use client_support::clients::wait_for_waiters;
use lockwright::Client;
use support::proxy::Proxy;
use support::time::with_timeout;

use crate::Result;

/// The key is not looked up again. The lease is so long that the writer cannot revoke the hold, and a
/// fair writer stays in the queue.
async fn assert_writer_gets_its_key(port: u16, url_at: impl Fn(u16) -> String) -> Result {
    let proxy = Proxy::to(port);
    let reader = Client::connect(url_at(proxy.port())).await?;
    let writer = Client::connect(url_at(port)).await?;
    let cache = reader.cache("c", 8).lease(Duration::from_secs(300));
    for key in ["plain", "fair"] {
        cache.get(key, async { anyhow::Ok(()) }).await?;
    }
    proxy.refuse(true);
    proxy.disconnect();
    let plain = tokio::spawn(writer.rw_lock("c:plain").write().lock());
    let fair = tokio::spawn(writer.rw_lock("c:fair").write().fair().lock());
    wait_for_waiters(&writer, "c:fair", 1).await;
    proxy.refuse(false);
    for write in [plain, fair] {
        with_timeout("the write", write).await??.unlock().await?;
    }
    assert_eq!(cache.get_if_cached("fair"), None);
    Ok(())
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn gets_its_key_on_redis() -> Result {
    let server = support::server::Server::start();
    assert_writer_gets_its_key(server.port(), |port| format!("redis://127.0.0.1:{port}")).await
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn gets_its_key_on_postgres() -> Result {
    let server = support::service::Service::postgres();
    assert_writer_gets_its_key(server.port(), |port| server.url_at(port)).await
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn gets_its_key_on_mysql() -> Result {
    let server = support::service::Service::mysql();
    assert_writer_gets_its_key(server.port(), |port| server.url_at(port)).await
}
