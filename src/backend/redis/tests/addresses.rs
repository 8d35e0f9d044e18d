//! A host name with several addresses.

use support::proxy::{Direction, Proxy};
use support::server::Server;

use super::harness::{TestClient, request};
use crate::backend::net::TEST_HOSTS;
use crate::sync::MutexExt;

/// Such a server still accepts connections, so it would win every race of the addresses.
#[tokio::test]
#[ignore = "needs Redis"]
async fn moves_on_from_each_address_that_hangs() {
    let server = Server::start();
    let proxies = [(); 3].map(|()| Proxy::to(server.port()));
    let addresses = proxies.iter().map(|it| ([127, 0, 0, 1], it.port()).into());
    TEST_HOSTS
        .lock_unpoisoned()
        .insert("rotation.test".to_owned(), addresses.collect());

    let client = TestClient::open("redis://rotation.test", "a");
    client.acquire(&request("first", "a:1")).await;
    for proxy in &proxies[..2] {
        proxy.black_hole(Direction::ToServer);
    }
    client.acquire(&request("second", "a:2")).await;
}
