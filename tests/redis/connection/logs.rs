//! What the client logs about its servers.

use futures_util::future::join_all;
use support::cluster::Cluster;
use support::logs;
use support::server::Server;
use support::time::{eventually, with_timeout};

use crate::Result;
use crate::harness::{command, connect};

fn connection_log() -> Vec<String> {
    let mut lines = logs::thread_lines();
    lines.retain(|line| line.contains("lockwright::connection"));
    lines
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn outage_of_a_shard_ends_with_its_new_primary() -> Result {
    let mut cluster = Cluster::start(2, 1).await;
    cluster.replicate(1, 2).await;
    let _collecting = logs::collect();
    let client = connect(cluster.url() + "?unavailable_after=20s").await;
    assert!(cluster.slot_of("a") >= 8192);
    client.lock("a").await?.unlock().await?;

    cluster.nodes[1].kill();
    eventually("the warning", || !connection_log().is_empty()).await;
    cluster.ok(2, "CLUSTER FAILOVER TAKEOVER");
    with_timeout("the lock", client.lock("a").lock()).await?.unlock().await?;
    let lines = connection_log();
    let successor = format!("server=127.0.0.1:{}", cluster.nodes[2].port());
    assert!(
        matches!(&lines[..], [down, up] if down.contains("lost the connection")
            && up.contains("connected to the lock backend") && up.contains(&successor)),
        "{lines:#?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn full_server_is_reported_once() -> Result {
    let server = Server::start();
    let _collecting = logs::collect();
    let client = connect(server.url()).await;
    command(&server, "CONFIG SET maxmemory 1");
    let attempts = join_all((0..20).map(|name| client.lock(name.to_string()).lock())).await;
    assert!(attempts.iter().all(|attempt| attempt.is_err()));
    let lines = connection_log();
    assert!(
        matches!(&lines[..], [line] if line.starts_with("WARN") && line.contains("out of memory")),
        "{lines:#?}"
    );
    Ok(())
}
