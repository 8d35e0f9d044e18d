//! Clients whose Sentinels disagree, and whose former primary keeps running.

use lockwright::Client;

use crate::harness::{FAILOVER_MARGIN, command};
use crate::support::sentinel::Sentinel;
use crate::support::server::Server;
use crate::support::time::{eventually, within};
use crate::{Result, SECOND};

/// Two primaries that know nothing of each other, as on the two sides of a partition.
struct SplitBrain {
    old: Server,
    new: Server,
    sentinels: [Sentinel; 3],
}

impl SplitBrain {
    fn start() -> Self {
        let old = Server::start();
        let address = format!("127.0.0.1 {}", old.port());
        Self {
            sentinels: [(); 3].map(|()| Sentinel::start(&address, "")),
            new: Server::start(),
            old,
        }
    }

    /// Lists all Sentinels, starting with the one at index `first`.
    fn url(&self, first: usize) -> String {
        let address = |index: usize| format!("127.0.0.1:{}", self.sentinels[index % 3].port());
        let addresses: Vec<_> = (first..first + 3).map(address).collect();
        format!("redis-sentinel://{}/main", addresses.join(","))
    }

    /// Makes all Sentinels but the first report the new primary, without an announcement.
    fn fail_over(&self) {
        let port = self.new.port().to_string();
        for sentinel in &self.sentinels[1..] {
            let mut sentinel = sentinel.connection();
            sentinel.ok(&["SENTINEL", "REMOVE", "main"]);
            sentinel.ok(&["SENTINEL", "MONITOR", "main", "127.0.0.1", &port, "2"]);
        }
    }
}

fn client_count(server: &Server) -> usize {
    command(server, "PUBSUB CHANNELS lockwright:*").items().len()
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn clients_leave_a_deposed_primary_whichever_sentinel_is_cut_off() -> Result {
    let servers = SplitBrain::start();
    let mut clients = Vec::new();
    for first in 0..3 {
        clients.push(Client::connect(servers.url(first)).await?);
    }
    servers.fail_over();
    let have_moved = || client_count(&servers.old) == 0 && client_count(&servers.new) == 3;
    within(
        5 * SECOND + FAILOVER_MARGIN,
        eventually("the move", have_moved),
    )
    .await;

    // A lost connection does not send them back.
    command(&servers.new, "CLIENT KILL TYPE pubsub");
    for (index, client) in clients.iter().enumerate() {
        let _guard = client.lock(index.to_string()).await?;
    }
    assert_eq!(command(&servers.old, "DBSIZE").int(), 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn new_client_follows_the_majority_of_the_sentinels() -> Result {
    let servers = SplitBrain::start();
    servers.fail_over();
    for first in 0..3 {
        let client = Client::connect(servers.url(first)).await?;
        eventually("the new primary", || client_count(&servers.new) == 1).await;
        client.close().await;
        eventually("the disconnect", || client_count(&servers.new) == 0).await;
    }
    Ok(())
}
