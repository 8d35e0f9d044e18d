//! A client's timeouts follow the shortest lease in use, rather than its own.

use std::time::Duration;

use lockwright::Client;
use tokio::time::timeout;

use crate::Result;
use crate::support::proxy::{Direction, Proxy};
use crate::support::service::Service;

/// Shorter than the response timeout of the client's own lease.
const SHORT_LEASE: Duration = Duration::from_secs(9);

async fn assert_survives_a_silent_connection(proxy: &Proxy, url: &str) -> Result {
    let client = Client::connect(url).lease(Duration::from_secs(120)).await?;
    let guard = client.lock("a").lease(SHORT_LEASE).await?;
    proxy.drop_traffic(Direction::ToClient);
    proxy.drop_traffic(Direction::ToServer);
    let loss = timeout(SHORT_LEASE, guard.lost()).await;
    assert!(loss.is_err(), "{url}: {loss:?}");
    Ok(guard.unlock().await?)
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn survives_a_silent_connection_on_mysql() -> Result {
    let server = Service::mysql();
    let proxy = Proxy::to(server.port());
    assert_survives_a_silent_connection(&proxy, &server.url_at(proxy.port())).await
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn survives_a_silent_connection_on_postgres() -> Result {
    let server = Service::postgres();
    let proxy = Proxy::to(server.port());
    assert_survives_a_silent_connection(&proxy, &server.url_at(proxy.port())).await
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn survives_a_silent_connection_on_redis() -> Result {
    let server = Service::redisson();
    let (native, redisson) = (Proxy::to(server.port()), Proxy::to(server.port()));
    let urls = [native.url(), server.url_at(redisson.port())];
    tokio::try_join!(
        assert_survives_a_silent_connection(&native, &urls[0]),
        assert_survives_a_silent_connection(&redisson, &urls[1]),
    )?;
    Ok(())
}
