//! A client's timeouts follow the shortest lease in use, rather than its own.

use std::time::Duration;

use lockwright::Client;
use support::proxy::{Direction, Proxy};
use support::service::Service;
use support::slow_link::SlowLink;
use support::time::with_timeout;
use tokio::time::timeout;

use crate::Result;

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

/// The round trip becomes longer than the response timeout that the held lock's lease asks for.
async fn assert_recovers_on_a_slow_link(server: Service) -> Result {
    let link = SlowLink::to(server.port());
    let client = Client::connect(server.url_at(link.port()))
        .lease(Duration::from_secs(120))
        .await?;
    let lock = |name: &str| client.lock(name).lease(Duration::from_secs(6));
    let _held = lock("a").await?;
    link.set_round_trip(Duration::from_millis(1100));
    // Every attempt keeps the short lease in use.
    let attempts = async { while !matches!(lock("b").try_lock().await, Ok(Some(_))) {} };
    with_timeout("a grant", attempts).await;
    Ok(())
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn recovers_on_a_slow_link_on_mysql() -> Result {
    assert_recovers_on_a_slow_link(Service::mysql()).await
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn recovers_on_a_slow_link_on_postgres() -> Result {
    assert_recovers_on_a_slow_link(Service::postgres()).await
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn recovers_on_a_slow_link_on_redis() -> Result {
    assert_recovers_on_a_slow_link(Service::redisson()).await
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
