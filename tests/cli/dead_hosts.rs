//! `lockwright doctor` gives up at once on a refused connection, but not while another host listens.

use lockwright::{Client, cli_support};
use support::cluster::Cluster;
use support::proxy::Proxy;
use support::sentinel::Sentinel;
use support::server::Server;
use support::time::with_timeout;
use tokio::time::timeout;

use crate::harness::closed_port;
use crate::{MILLI, Result};

/// Connects as `doctor` does. Until `recover` is called, the attempt must continue.
async fn assert_keeps_trying(url: &str, recover: impl FnOnce()) -> Result {
    let connect = Client::connect(format!("{url}?unavailable_after=1m"));
    let mut connecting = cli_support::fail_fast(connect).into_future();
    // Longer than any backend waits for a connection before it reports the latest error.
    let early = timeout(2500 * MILLI, &mut connecting).await;
    assert!(early.is_err(), "{url}: {early:?}");
    recover();
    with_timeout("the connection", connecting).await?;
    Ok(())
}

/// Replaces `HOSTS` with a dead host and the servers on `ports`, which are slow to become ready.
/// Some backends report the first error and some the last, so the dead host takes both places.
async fn assert_connects_beside_a_dead_host(url: &str, ports: &[u16]) -> Result {
    let connect = async |is_dead_first| {
        let dead = closed_port()?;
        let proxies: Vec<_> = ports.iter().map(|&port| Proxy::to(port)).collect();
        let mut hosts = Vec::new();
        for proxy in &proxies {
            proxy.refuse(true);
            proxy.fake_uptime(true);
            hosts.push(format!("127.0.0.1:{}", proxy.port()));
        }
        let place = if is_dead_first { 0 } else { hosts.len() };
        hosts.insert(place, dead.local_addr()?.to_string());
        let url = url.replace("HOSTS", &hosts.join(","));
        assert_keeps_trying(&url, || proxies.iter().for_each(Proxy::heal)).await
    };
    tokio::try_join!(connect(true), connect(false)).map(drop)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn redlock() -> Result {
    let servers = [(); 2].map(|()| Server::start());
    assert_connects_beside_a_dead_host("redlock://HOSTS", &servers.each_ref().map(Server::port))
        .await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn cluster() -> Result {
    let cluster = Cluster::start(1, 0).await;
    assert_connects_beside_a_dead_host("redis-cluster://HOSTS", &[cluster.nodes[0].port()]).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn sentinel() -> Result {
    let primary = Server::start();
    let sentinel = Sentinel::start(&format!("127.0.0.1 {}", primary.port()), "");
    assert_connects_beside_a_dead_host("redis-sentinel://HOSTS/main", &[sentinel.port()]).await
}

/// The URL's only host is up, and may be about to name another primary.
#[tokio::test]
#[ignore = "needs Redis"]
async fn primary_behind_a_sentinel() -> Result {
    let mut primary = Server::start();
    let sentinel = Sentinel::start(&format!("127.0.0.1 {}", primary.port()), "");
    primary.kill();
    let url = format!("redis-sentinel://127.0.0.1:{}/main", sentinel.port());
    assert_keeps_trying(&url, || primary.restart()).await
}

macro_rules! service_test {
    ($backend:ident, $feature:literal, $needs:literal) => {
        #[cfg(feature = $feature)]
        #[tokio::test]
        #[ignore = $needs]
        async fn $backend() -> Result {
            let server = support::service::Service::$backend();
            let host = format!("127.0.0.1:{}", server.port());
            let url = server.url().replace(&host, "HOSTS");
            assert_connects_beside_a_dead_host(&url, &[server.port()]).await
        }
    };
}

service_test!(postgres, "postgres", "needs PostgreSQL");
service_test!(mysql, "mysql", "needs MariaDB");
service_test!(etcd, "etcd", "needs etcd");
service_test!(zookeeper, "zookeeper", "needs ZooKeeper");
