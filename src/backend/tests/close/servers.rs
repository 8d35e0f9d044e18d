//! The deployments that the [scenarios](super::scenarios) run on.

use support::proxy::Proxy;
use support::service::Service;

use super::scenarios::Deployment;

async fn assert_service_closes(service: Service) {
    let proxy = Proxy::to(service.port());
    let deployment = Deployment::new(service.url_at(proxy.port()), vec![proxy], Vec::new());
    deployment.assert_closes().await;
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres() {
    assert_service_closes(Service::postgres()).await;
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn mysql() {
    assert_service_closes(Service::mysql()).await;
}

#[cfg(feature = "etcd")]
#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd() {
    assert_service_closes(Service::etcd()).await;
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn zookeeper() {
    assert_service_closes(Service::zookeeper()).await;
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn redisson() {
    assert_service_closes(Service::redisson()).await;
}

/// Without a hold to protect, the session ends at once instead of expiring.
#[cfg(feature = "zookeeper")]
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn zookeeper_session_without_holds_is_closed() {
    use std::io::{Read, Write};

    let server = Service::zookeeper_with("4lw.commands.whitelist=*");
    let sessions = || {
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", server.port())).unwrap();
        let mut report = String::new();
        stream.write_all(b"dump").unwrap();
        stream.read_to_string(&mut report).unwrap();
        // The list can omit a session that is being extended, so this reads its heading:
        // `Session Sets (<buckets>)/(<sessions>):`.
        let heading = report.lines().find(|line| line.starts_with("Session Sets"));
        let count = heading.and_then(|line| line.rsplit(['(', ')']).nth(1)?.parse::<usize>().ok());
        count.unwrap_or_else(|| panic!("no count of sessions in {report:?}"))
    };
    let lease = std::time::Duration::from_secs(120);
    let client = crate::Client::connect(server.url()).lease(lease).await.unwrap();
    let _guard = client.lock("a").await.unwrap();
    let before = sessions();
    client.close().await;
    support::time::eventually("the session to end", || sessions() < before).await;
}

#[cfg(feature = "driver")]
mod redis {
    use support::cluster::Cluster;
    use support::sentinel::Group;
    use support::server::Server;

    use super::*;

    /// `HOSTS` in `url` stands for proxies to the `listed` ports.
    async fn assert_closes(url: &str, listed: &[u16], discovered: &[Server]) {
        let proxies: Vec<_> = listed.iter().map(|&port| Proxy::to(port)).collect();
        let mut hosts = Vec::new();
        for proxy in &proxies {
            // Redlock would otherwise wait for one lease.
            proxy.fake_uptime(true);
            hosts.push(format!("127.0.0.1:{}", proxy.port()));
        }
        let deployment = Deployment::new(
            url.replace("HOSTS", &hosts.join(",")),
            proxies,
            discovered.iter().map(Server::port).collect(),
        );
        deployment.assert_closes().await;
    }

    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn standalone() {
        let server = Server::start();
        assert_closes("redis://HOSTS", &[server.port()], &[]).await;
    }

    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn sentinel() {
        let group = Group::start(0).await;
        let sentinel = group.sentinels[0].port();
        assert_closes("redis-sentinel://HOSTS/main", &[sentinel], &group.servers).await;
    }

    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn cluster() {
        let cluster = Cluster::start(3, 0).await;
        let seed = cluster.nodes[0].port();
        assert_closes("redis-cluster://HOSTS", &[seed], &cluster.nodes).await;
    }

    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn redisson_cluster() {
        let cluster = Cluster::start(3, 0).await;
        let seed = cluster.nodes[0].port();
        assert_closes("redisson-cluster://HOSTS", &[seed], &cluster.nodes).await;
    }

    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn redlock() {
        let servers = [(); 3].map(|()| Server::start());
        let ports = servers.each_ref().map(Server::port);
        assert_closes("redlock://HOSTS", &ports, &[]).await;
    }
}
