//! The connection to a node that has left a cluster's slot map.

use std::sync::Arc;

use futures_util::FutureExt;
use support::cluster::Cluster;
use support::server::Server;
use support::time::eventually;

use super::harness::retry;
use crate::backend::BackendOptions;
use crate::backend::redis::config::ServerConfig;
use crate::backend::redis::router::Router;
use crate::protocol::BackendError;
use crate::url::{Topology, Transport, Url};

fn open(url: &str, topology: Topology) -> Router {
    let mut url = Url::parse(url).unwrap();
    let options = BackendOptions::for_test(&url, "a");
    let config = ServerConfig::from_url(&mut url, &options, topology, Transport::Tcp).unwrap();
    Router::open(config, "wake".to_owned(), Arc::new(drop))
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn request_does_not_wait_for_a_former_primary() {
    const KEY_OF_NODE_0: &str = "b";
    let mut cluster = Cluster::start(3, 1).await;
    cluster.replicate(0, 3).await;
    let router = open(&cluster.url(), Topology::Cluster);
    let is_connected = || router.accepts_requests_else_refresh(KEY_OF_NODE_0);
    eventually("the first primary", is_connected).await;
    let former = router.connection_for(KEY_OF_NODE_0).unwrap();

    cluster.nodes[0].kill();
    eventually("the disconnect", || !former.is_connected()).await;
    let outcome_without_waiting = || former.send(&["PING"]).now_or_never();
    assert_eq!(outcome_without_waiting(), None, "it may still return");

    cluster.ok(3, "CLUSTER FAILOVER TAKEOVER");
    eventually("the new primary", is_connected).await;
    eventually("an immediate error", || {
        matches!(
            outcome_without_waiting(),
            Some(Err(BackendError::Transient(_)))
        )
    })
    .await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn node_that_is_still_connecting_serves_its_requests() {
    let server = Server::start();
    let node = open(&server.url(), Topology::Standalone).connection_for("a").unwrap();
    assert!(node.is_starting());
    node.stop_reconnecting();
    assert_eq!(retry(|| node.send(&["ECHO", "a"])).await.unwrap(), ["a"]);
}
