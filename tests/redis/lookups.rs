//! Looking up one lock never scans the keyspace, even if its name contains `*`.

use lockwright::Client;
use support::proxy::Proxy;
use support::server::Server;

use crate::Result;
use crate::harness::{connect, redisson_url};

async fn look_up_a_lock(client: &Client) -> Result {
    let _similar = client.lock("job:1").await?;
    let lock = client.lock("job:*");
    assert!(!lock.is_locked().await?);

    let _guard = lock.lock().await?;
    assert!(lock.is_locked().await?);
    Ok(())
}

async fn assert_only_a_listing_scans(client: &Client, servers: &[Server]) -> Result {
    let scans = || -> u64 { servers.iter().map(|it| it.command_calls(&["scan"])).sum() };
    assert_eq!(scans(), 0);
    client.inspect("job:*").await?;
    assert!(scans() > 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lookup_does_not_scan() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await;
    look_up_a_lock(&client).await?;

    let pool = client.semaphore("pool:*", 3);
    let _permit = pool.lock().await?;
    assert_eq!(pool.available_permits().await?, 2);

    let election = client.election("leader:*");
    let _term = election.campaign("me").await?;
    assert_eq!(election.leader().await?.unwrap().value, "me");
    assert_only_a_listing_scans(&client, &[server]).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lookup_does_not_scan_in_the_redisson_format() -> Result {
    let server = Server::start();
    let client = connect(redisson_url(&server)).await;
    look_up_a_lock(&client).await?;
    assert_only_a_listing_scans(&client, &[server]).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lookup_does_not_scan_with_redlock() -> Result {
    let servers = [(); 3].map(|()| Server::start());
    let proxies = servers.each_ref().map(|server| Proxy::to(server.port()));
    let hosts = proxies.each_ref().map(|proxy| {
        // A server that has just started cannot vote.
        proxy.fake_uptime(true);
        format!("127.0.0.1:{}", proxy.port())
    });
    let client = connect(format!("redlock://{}", hosts.join(","))).await;
    look_up_a_lock(&client).await?;
    assert_only_a_listing_scans(&client, &servers).await
}
