//! A cluster node that replies `CLUSTERDOWN`, after which fred always closes its connection.

use futures_util::future::join_all;
use lockwright::{Client, LockError};
use support::cluster::Cluster;
use support::logs;
use support::time::{eventually, with_timeout};

use crate::Result;

/// Not lazily, because the handshake in the background would report the outage too.
async fn connect(cluster: &Cluster) -> Result<Client> {
    let url = cluster.url() + "?lease=60s&unavailable_after=3s";
    with_timeout("the connection", async {
        loop {
            if let Ok(client) = Client::connect(url.clone()).await {
                return Ok(client);
            }
        }
    })
    .await
}

/// Asserts that locking `names` fails with `reason`, without a connection for each attempt.
async fn assert_unavailable(cluster: &Cluster, client: &Client, names: &[&str], reason: &str) {
    let mut admin = cluster.nodes[0].connection();
    let mut connections = || {
        let stats = admin.ok(&["INFO", "stats"]).text();
        let count = stats.lines().find_map(|it| it.strip_prefix("total_connections_received:"));
        count.expect("a count").parse::<u64>().expect("a number")
    };
    let before = connections();
    let lock = async |name: &&str| client.lock(*name).lock().await;
    for result in join_all(names.iter().map(lock)).await {
        assert!(
            matches!(&result, Err(LockError::Unavailable(text)) if text.contains(reason)),
            "{result:?}"
        );
    }
    let opened = connections() - before;
    assert!(opened <= 3, "{opened} new connections");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn node_that_is_down_is_reported_once_with_its_reason() -> Result {
    const REASON: &str = "CLUSTERDOWN The cluster is down";
    let cluster = Cluster::start(1, 0).await;
    let _collecting = logs::collect();
    let client = connect(&cluster).await?;
    let guard = client.lock("held").await?;
    cluster.set("cluster-require-full-coverage yes");
    cluster.ok(0, "CLUSTER DELSLOTS 0");
    let has_state = |state| cluster.ok(0, "CLUSTER INFO").text().contains(state);
    eventually("the outage", || has_state("cluster_state:fail")).await;
    assert_unavailable(&cluster, &client, &["a"], REASON).await;

    cluster.ok(0, "CLUSTER ADDSLOTS 0");
    eventually("the recovery", || has_state("cluster_state:ok")).await;
    with_timeout("the lock", client.lock("a").lock()).await?.unlock().await?;
    guard.unlock().await?;
    let mut lines = logs::thread_lines();
    lines.retain(|line| line.contains("lockwright::connection"));
    assert!(
        matches!(&lines[..], [down, up] if down.contains(REASON) && up.contains("connected to")),
        "{lines:#?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn unassigned_slot_does_not_disturb_other_locks() -> Result {
    let cluster = Cluster::start(1, 0).await;
    // Each caller's retry can be ahead of the query for the slot map, and close its socket.
    let names: Vec<_> = "a c d e f g h i j k l m n o p q".split(' ').collect();
    let slots: Vec<_> = names.iter().map(|name| cluster.slot_of(name).to_string()).collect();
    let slots = slots.join(" ");
    let client = connect(&cluster).await?;
    cluster.ok(0, &format!("CLUSTER DELSLOTS {slots}"));
    assert_unavailable(
        &cluster,
        &client,
        &names,
        "CLUSTERDOWN Hash slot not served",
    )
    .await;
    client.lock("b").await?.unlock().await?;

    cluster.ok(0, &format!("CLUSTER ADDSLOTS {slots}"));
    with_timeout("the lock", client.lock("a").lock()).await?.unlock().await?;
    Ok(())
}
