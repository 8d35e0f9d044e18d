//! Clients whose Sentinels disagree, and whose former primary keeps running.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use lockwright::{Client, LockError};
use support::sentinel::Sentinel;
use support::server::Server;
use support::time::{eventually, with_timeout, within};
use tokio::time::sleep;

use crate::harness::{FAILOVER_MARGIN, command};
use crate::{MILLI, Result, SECOND};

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
    command(server, "PUBSUB NUMSUB lockwright:wake:all:0").items()[1].int() as usize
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
    assert_eq!(command(&servers.old, "KEYS lockwright:{?}*").items(), []);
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

/// Writes a cached key on the old primary, and `later_writes` other keys 11 minutes later. The
/// reader on the new primary must see the first write once the writer has moved.
async fn assert_fresh_after_a_long_partition(later_writes: usize) -> Result {
    let servers = SplitBrain::start();
    let (writer, reader) = (
        Client::connect(servers.url(0)).await?,
        Client::connect(servers.new.url()).await?,
    );
    let (prices, stock) = (
        reader.cache::<u64>("shop:prices", 10),
        reader.cache::<u64>("stock", 10),
    );
    let offer = reader.rw_lock("home:offer").cached::<u64>();
    let price = Arc::new(AtomicU64::new(100));
    let load = || {
        let price = price.clone();
        async move { Ok::<_, LockError>(price.load(SeqCst)) }
    };

    let guard = writer.cache::<u64>("shop:prices", 10).write("boots").await?;
    guard.unlock().await?;
    writer.rw_lock("home:offer").write().await?.unlock().await?;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(11 * 60)).await;
    tokio::time::resume();
    let write = |key| writer.rw_lock(format!("other:{key}")).write().lock();
    let writes = stream::iter(0..later_writes).map(write).buffer_unordered(100);
    writes.try_for_each(|_guard| std::future::ready(Ok(()))).await?;

    // These loads stand for ones that preceded the write. Running them here keeps the jump of the
    // clock from affecting their holds.
    assert_eq!(*prices.get_with("boots", load).await?, 100);
    assert_eq!(*stock.get_with("boots", load).await?, 100);
    assert_eq!(*offer.get_with(load).await?, 100);
    price.store(80, SeqCst);
    servers.fail_over();
    with_timeout("a fresh value", async {
        while *prices.get_with("boots", load).await? != 80 || *offer.get_with(load).await? != 80 {
            sleep(20 * MILLI).await;
        }
        anyhow::Ok(())
    })
    .await?;
    assert_eq!(
        *stock.get_with("boots", load).await?,
        100,
        "a cache that was not written should keep its values"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn write_is_repeated_however_long_ago_it_was() -> Result {
    assert_fresh_after_a_long_partition(1).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn cache_is_cleared_if_the_writer_has_forgotten_a_key() -> Result {
    assert_fresh_after_a_long_partition(10_000).await
}
