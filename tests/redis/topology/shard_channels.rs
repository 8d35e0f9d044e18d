//! On a cluster, the messages of a contended lock stay within its shard.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use client_support::clients::wait_for_waiters;
use futures_util::future::join_all;
use lockwright::{Cached, Client, ConnectError, LockError};
use support::cluster::Cluster;
use support::server::free_port;
use support::time::{eventually, with_timeout};

use crate::Result;
use crate::harness::connect;

/// Both names are in this slot, which the second of two primaries has.
const SLOT: usize = 15495;
const FAIR: &str = "a";
const CACHED: &str = "price-1692";

/// Three clients that take turns on a fair lock, and cache a value that the first one writes.
struct Fleet {
    clients: Vec<Client>,
    caches: Vec<Cached<u64>>,
    value: AtomicU64,
}

impl Fleet {
    async fn connect(url: String) -> Self {
        // With this lease, no renewal makes up for a lost message.
        let url = url + "?unavailable_after=20s&lease=10m";
        let clients = join_all((0..3).map(|_| connect(url.clone()))).await;
        Self {
            caches: clients.iter().map(|it| it.rw_lock(CACHED).cached()).collect(),
            clients,
            value: AtomicU64::new(0),
        }
    }

    /// Queues the other clients behind the first, and checks their order after `meanwhile`.
    async fn hand_off(&self, meanwhile: impl Future<Output = ()>) -> Result {
        let mut guard = self.clients[0].fair_lock(FAIR).await?;
        let mut waiters = Vec::new();
        for client in &self.clients[1..] {
            waiters.push(tokio::spawn(client.fair_lock(FAIR).lock()));
            wait_for_waiters(client, FAIR, waiters.len()).await;
        }
        meanwhile.await;
        for waiter in waiters {
            assert!(!waiter.is_finished());
            let token = guard.token();
            guard.unlock().await?;
            guard = with_timeout("the next waiter", waiter).await??;
            assert!(guard.token() > token);
        }
        Ok(guard.unlock().await?)
    }

    async fn read(&self) -> Result {
        for cache in &self.caches {
            let value = cache.get(async { Ok::<_, LockError>(self.value.load(SeqCst)) }).await?;
            assert_eq!(*value, self.value.load(SeqCst));
        }
        Ok(())
    }

    async fn write(&self) -> Result {
        let write = self.clients[0].rw_lock(CACHED).write().lock();
        let guard = with_timeout("the caches to yield", write).await?;
        self.value.fetch_add(1, SeqCst);
        Ok(guard.unlock().await?)
    }

    async fn contend(&self) -> Result {
        self.hand_off(async {}).await?;
        self.read().await?;
        self.write().await?;
        self.read().await
    }

    /// Contends until the `primary` of the locks broadcasts nothing for a whole round.
    async fn settle(&self, cluster: &Cluster, primary: usize) -> Result {
        if !cluster.has_shard_channels() {
            println!("this server broadcasts every message");
            return self.contend().await;
        }
        let calls = |command| cluster.nodes[primary].command_calls(&[command]);
        with_timeout("a round without a broadcast", async {
            loop {
                let (broadcast, sharded) = (calls("publish"), calls("spublish"));
                self.contend().await?;
                if calls("publish") == broadcast {
                    assert!(calls("spublish") >= sharded + 4);
                    return Ok(());
                }
            }
        })
        .await
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn subscriptions_follow_migrations_and_a_failover() -> Result {
    let mut cluster = Cluster::start(2, 1).await;
    cluster.replicate(1, 2).await;
    let fleet = Fleet::connect(cluster.url()).await;
    assert_eq!([FAIR, CACHED].map(|name| cluster.slot_of(name)), [SLOT; 2]);
    fleet.settle(&cluster, 1).await?;

    fleet.hand_off(async { cluster.move_slot(SLOT, 1, 0) }).await?;
    fleet.settle(&cluster, 0).await?;
    cluster.wait_for_owner(SLOT, 0).await;
    fleet.hand_off(cluster.move_slot_at_once(SLOT, 0, 1)).await?;
    fleet.settle(&cluster, 1).await?;
    cluster.wait_for_owner(SLOT, 1).await;

    let failover = async {
        let mut primary = cluster.nodes[1].connection();
        primary.ok(&["SET", "{a}", "written last"]);
        primary.ok(&["WAIT", "1", "0"]);
        cluster.nodes[1].kill();
        cluster.ok(2, "CLUSTER FAILOVER TAKEOVER");
        // A fair waiter keeps its position only if it is there soon after its turn has come.
        for client in &fleet.clients {
            wait_for_waiters(client, FAIR, 2).await;
        }
    };
    fleet.hand_off(failover).await?;
    fleet.settle(&cluster, 2).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn user_without_the_permission_gets_broadcasts() -> Result {
    let cluster = Cluster::start(1, 0).await;
    let rules = "ACL SETUSER worker on >rose resetchannels ~lockwright:* &lockwright:wake:* +info \
        +select +cluster|slots +subscribe +script|load +evalsha +time +exists +pexpire +pttl +hdel \
        +hgetall +hmget +hset +lindex +lpop +lpos +lrange +lrem +rpush +publish +pubsub|numsub +scan";
    cluster.ok(0, rules);
    let fleet = Fleet::connect(cluster.url().replace("//", "//worker:rose@")).await;
    for _ in 0..3 {
        fleet.contend().await?;
    }
    let node = &cluster.nodes[0];
    eventually("the second connections to close", || {
        node.clients().len() == 3
    })
    .await;
    let denials = format!("{:?}", cluster.ok(0, "ACL LOG"));
    assert!(!denials.contains("spublish"), "{denials}");
    assert_eq!(node.command_calls(&["spublish", "ssubscribe"]), 0);
    Ok(())
}

/// The server has not noticed that a client's former connection is dead.
#[tokio::test]
#[ignore = "needs Redis"]
async fn stale_subscription_does_not_keep_a_cache_from_yielding() -> Result {
    let cluster = Cluster::start(1, 0).await;
    let fleet = Fleet::connect(cluster.url()).await;
    fleet.read().await?;
    let mut stale = cluster.nodes[0].connection();
    for holder in &fleet.clients[0].inspect(CACHED).await?[0].holders {
        let channel = format!("lockwright:wake:{{{CACHED}}}:{}", holder.client);
        stale.call(&["SSUBSCRIBE", &channel]);
    }
    fleet.write().await?;
    if cluster.has_shard_channels() {
        assert!(stale.read().strings()[2].starts_with("wanted"));
    }
    fleet.read().await
}

#[tokio::test]
async fn observer_is_refused_rather_than_missing_handoffs() {
    let url = format!("redis-cluster://127.0.0.1:{}", free_port());
    let refusal = Client::connect(url).hand_overs(drop).await;
    assert!(
        matches!(refusal, Err(ConnectError::Invalid(_))),
        "{refusal:?}"
    );
}
