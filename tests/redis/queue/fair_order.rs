//! A fair queue keeps its order through restarts, failovers and migrations.
//!
//! A slow machine can delay a runner beyond its grace period. So the first job after a fault blocks the
//! queue until all others have returned, and only their order is checked. The simulation checks the
//! first job too, in `whole_client::order`.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use client_support::clients::wait_for_waiters;
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, Guard, Lock};
use support::cluster::Cluster;
use support::long_queue::QUEUE;
use support::progress::count_reaches;
use support::proxy::Proxy;
use support::sentinel::Group;
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::harness::{command, connect};
use crate::{Result, SECOND};

const JOBS: usize = 24;
const RUNNERS: usize = 4;
const HASH: &str = "lockwright:{a}";

/// Jobs that wait behind a gate for the lock `a`. The runners take turns to submit them.
struct Backlog {
    admin: Client,
    runners: Vec<Client>,
    lock: fn(&Client) -> Lock,
    gate: Guard,
    jobs: Vec<JoinHandle<Result>>,
    started: Arc<Mutex<Vec<usize>>>,
    may_finish: watch::Sender<bool>,
}

impl Backlog {
    async fn new(url: String) -> Result<Self> {
        Self::of(vec![url; RUNNERS], |client| client.fair_lock("a")).await
    }

    /// `lock` must admit one job at a time.
    async fn of(urls: Vec<String>, lock: fn(&Client) -> Lock) -> Result<Self> {
        let patient = |url| connect(format!("{url}?unavailable_after=2m&lease=2m"));
        let admin = patient(&urls[urls.len() - 1]).await;
        Ok(Self {
            gate: lock(&admin).await?,
            runners: join_all(urls.iter().map(patient)).await,
            admin,
            lock,
            jobs: Vec::new(),
            started: Arc::default(),
            may_finish: watch::Sender::new(false),
        })
    }

    async fn submit(&mut self, jobs: Range<usize>) {
        for job in jobs {
            let lock = (self.lock)(&self.runners[job % RUNNERS]);
            let (started, mut may_finish) = (self.started.clone(), self.may_finish.subscribe());
            self.jobs.push(tokio::spawn(async move {
                let _guard = lock.await?;
                started.lock().unwrap().push(job);
                may_finish.wait_for(|it| *it).await?;
                Ok(())
            }));
            wait_for_waiters(&self.admin, "a", job + 1).await;
        }
    }

    /// Opens the gate, and returns the jobs after the first, in the order in which they have run.
    async fn drain(self) -> Result<Vec<usize>> {
        drop(self.gate);
        eventually("the first job", || !self.started.lock().unwrap().is_empty()).await;
        wait_for_return(&self.admin, JOBS - 1).await;
        self.may_finish.send_replace(true);
        for outcome in with_timeout("all jobs", try_join_all(self.jobs)).await? {
            outcome?;
        }
        Ok(self.started.lock().unwrap().split_off(1))
    }

    async fn assert_drains_in_order(self) -> Result {
        let order = self.drain().await?;
        assert!(order.len() == JOBS - 1 && order.is_sorted(), "{order:?}");
        Ok(())
    }
}

/// Unlike `wait_for_waiters`, this outlasts an outage.
async fn wait_for_return(admin: &Client, jobs: usize) {
    count_reaches("the jobs to return", jobs, async || {
        let locks = admin.inspect("a").await.unwrap_or_default();
        locks.iter().map(|lock| lock.waiters.len()).sum()
    })
    .await;
}

async fn wait_for_liveness_lease(server: &Server) {
    // The other fields are the token and the gate's hold.
    let has_lease = || command(server, &format!("HLEN {HASH}")).int() == 3;
    eventually("the head's liveness lease", has_lease).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn each_fair_primitive_keeps_its_order_through_a_restart_without_data() -> Result {
    let locks: [fn(&Client) -> Lock; 3] = [
        |client| client.fair_lock("a"),
        |client| client.semaphore("a", 3).weight(2).fair(),
        |client| client.rw_lock("a").write().fair(),
    ];
    for lock in locks {
        let mut server = Server::start();
        let mut backlog = Backlog::of(vec![server.url(); RUNNERS], lock).await?;
        backlog.submit(0..JOBS).await;
        server.restart();
        backlog.assert_drains_in_order().await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn order_survives_a_restart_from_an_old_snapshot() -> Result {
    let mut server = Server::start();
    let mut backlog = Backlog::new(server.url()).await?;
    backlog.submit(0..JOBS / 2).await;
    command(&server, "SAVE");
    backlog.submit(JOBS / 2..JOBS).await;
    server.restart();
    backlog.assert_drains_in_order().await
}

/// No reconnect wakes the waiters, most of which leave their rechecks to their client's first.
#[tokio::test]
#[ignore = "needs Redis"]
async fn order_survives_a_flush() -> Result {
    let server = Server::start();
    let mut backlog = Backlog::new(server.url()).await?;
    backlog.submit(0..JOBS).await;
    command(&server, "FLUSHALL");
    backlog.assert_drains_in_order().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn evicted_runner_returns_to_its_positions() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let mut urls = vec![server.url(); RUNNERS];
    urls[0] = proxy.url();
    let mut backlog = Backlog::of(urls, |client| client.fair_lock("a")).await?;
    backlog.submit(0..JOBS).await;
    proxy.refuse(true);
    proxy.disconnect();
    wait_for_waiters(&backlog.admin, "a", JOBS - JOBS / RUNNERS).await;
    proxy.heal();
    wait_for_waiters(&backlog.admin, "a", JOBS).await;
    assert_eq!(backlog.drain().await?, Vec::from_iter(1..JOBS));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn order_survives_a_sentinel_failover_that_loses_writes() -> Result {
    let mut group = Group::start(1).await;
    let mut backlog = Backlog::new(group.url()).await?;
    backlog.submit(0..JOBS).await;
    group.settle(1).await;
    let primary = group.primary();
    let replica = &group.servers[1 - primary];
    command(replica, "CONFIG SET replica-read-only no");
    command(replica, &format!("LTRIM {QUEUE} 0 {}", JOBS / 2));
    group.servers[primary].kill();
    backlog.assert_drains_in_order().await
}

/// Returns a cluster whose node 0 has the lock, and whose last node is a spare.
async fn start_cluster() -> Cluster {
    let cluster = Cluster::start(3, 1).await;
    let slot = cluster.slot_of(HASH);
    cluster.move_slot(slot, 2, 0);
    cluster.wait_for_owner(slot, 0).await;
    cluster
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn order_survives_a_cluster_failover_that_loses_writes() -> Result {
    let mut cluster = start_cluster().await;
    cluster.replicate(0, 3).await;
    let mut backlog = Backlog::new(cluster.url()).await?;
    backlog.submit(0..JOBS / 2).await;
    let is_replicated = || !cluster.ok(3, "KEYS *:queue").items().is_empty();
    eventually("the gate's hold to reach the replica", is_replicated).await;
    cluster.ok(3, "CONFIG SET masterauth wrong");
    cluster.ok(0, "CLIENT KILL TYPE replica");
    backlog.submit(JOBS / 2..JOBS).await;
    cluster.nodes[0].kill();
    cluster.ok(3, "CLUSTER FAILOVER TAKEOVER");
    // Finding the new primary takes half a grace period or more. If that ended while a runner was
    // returning, its restored waiters would be evicted, and a waiter returns only once.
    wait_for_return(&backlog.admin, JOBS).await;
    assert_eq!(backlog.drain().await?, Vec::from_iter(1..JOBS));
    Ok(())
}

/// No waiter can recheck while only one of the lock's keys has moved.
#[tokio::test]
#[ignore = "needs Redis"]
async fn order_survives_a_migration_that_outlasts_the_liveness_lease() -> Result {
    let cluster = start_cluster().await;
    let mut backlog = Backlog::new(cluster.url()).await?;
    backlog.submit(0..JOBS).await;
    wait_for_liveness_lease(&cluster.nodes[0]).await;
    let (slot, port) = (cluster.slot_of(HASH), cluster.nodes[1].port());
    cluster.open_slot(slot, 0, 1);
    cluster.ok(0, &format!("MIGRATE 127.0.0.1 {port} {HASH} 0 5000"));
    sleep(6 * SECOND).await;
    cluster.move_slot(slot, 0, 1);
    backlog.assert_drains_in_order().await
}

/// On a cluster, a client that waits for over 600 names rechecks less often, with another operation.
#[tokio::test]
#[ignore = "needs Redis"]
async fn relaxed_waiter_returns_to_its_position() -> Result {
    const NAMES: usize = 601;
    let cluster = start_cluster().await;
    let mut backlog = Backlog::new(cluster.url()).await?;
    let name = |number| format!("other:{number}");
    let _guards = try_join_all((0..NAMES).map(|it| backlog.admin.lock(name(it)).lock())).await?;
    for number in 0..NAMES {
        tokio::spawn(backlog.runners[0].lock(name(number)).lock());
    }
    // On a busy machine, one listing of so many locks could outlast the time limit.
    let queues_on = |node| cluster.ok(node, "KEYS *:queue").items().len();
    count_reaches("the queues", NAMES, async || (0..3).map(queues_on).sum()).await;
    backlog.submit(0..JOBS).await;

    cluster.ok(0, &format!("DEL {QUEUE}"));
    cluster.ok(0, "CLIENT KILL TYPE pubsub");
    wait_for_waiters(&backlog.admin, "a", JOBS).await;
    assert_eq!(backlog.drain().await?, Vec::from_iter(1..JOBS));
    Ok(())
}

/// The ACL that the manual had before `LINSERT` was needed.
#[tokio::test]
#[ignore = "needs Redis"]
async fn every_job_runs_if_the_acl_denies_linsert() -> Result {
    let server = Server::start();
    command(&server, "ACL SETUSER worker on >rose ~* &* +@all -linsert");
    let mut backlog = Backlog::new(server.url().replace("//", "//worker:rose@")).await?;
    backlog.submit(0..JOBS).await;
    command(&server, "FLUSHALL");
    assert_eq!(backlog.drain().await?.len(), JOBS - 1);
    let denials = command(&server, "ACL LOG");
    assert_eq!(denials.items()[0].items()[7].text(), "linsert");
    Ok(())
}
