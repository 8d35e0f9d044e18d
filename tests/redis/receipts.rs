//! A write's release is also its confirmation, and a receipt stands in for a reply that is lost.

use std::ops::Range;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, Lock, LockError, LossReason};
use support::cluster::Cluster;
use support::proxy::{Fault, Proxy};
use support::sentinel::{Group, start_primary, start_replica, wait_for_replicas};
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::harness::command;
use crate::topology::cluster::SlotName;
use crate::{Result, SECOND};

const FINISH: &str = "\r\nfinish\r\n";
/// The longest lease that leaves a receipt. No renewal is due during these tests.
const LEASE: &str = "lease=60s";
/// A client removes its receipts when it has this many.
const MAX_RECEIPTS: usize = 64;
/// Further writes, which fill a batch even if some replies time out, but do not fill a second one.
const SPARE_WRITES: usize = MAX_RECEIPTS / 2;

type Outcome = std::result::Result<(), LockError>;

async fn write(lock: Lock) -> Outcome {
    lock.call_to_completion(async |_| Ok(())).await
}

async fn connect(url: String) -> Result<Client> {
    Ok(Client::connect(format!("{url}?{LEASE}")).await?)
}

fn exclusive_locks(client: &Client, name: &str) -> [Lock; 3] {
    [
        client.lock(name),
        client.fair_lock(name),
        client.rw_lock(name).write(),
    ]
}

fn receipts(server: &Server) -> Vec<String> {
    command(server, "KEYS *:done:*").strings()
}

fn is_forgotten(outcome: &Outcome) -> bool {
    matches!(outcome, Err(LockError::Interrupted { reason, .. }) if *reason == LossReason::Forgotten)
}

/// A write whose work has started, and ends on demand.
struct Running {
    end: oneshot::Sender<()>,
    task: JoinHandle<Outcome>,
}

impl Running {
    async fn start(lock: Lock) -> Result<Self> {
        let ((start, started), (end, ended)) = (oneshot::channel(), oneshot::channel());
        let task = tokio::spawn(lock.call_to_completion(async move |_| {
            let _ = start.send(());
            let _ = ended.await;
            Ok(())
        }));
        with_timeout("the start of the work", started).await?;
        Ok(Self { end, task })
    }

    async fn end(self) -> Outcome {
        drop(self.end);
        with_timeout("the write", self.task).await.expect("no panic")
    }
}

async fn assert_two_requests(url: String, server: &Server) -> Result {
    let client = connect(url).await?;
    for lock in exclusive_locks(&client, "a") {
        // A stall can add a health check or a retry, so one clean sample is enough.
        let two_calls = async {
            loop {
                let before = server.script_calls();
                write(lock.clone()).await?;
                if server.script_calls() - before == 2 {
                    return Outcome::Ok(());
                }
            }
        };
        with_timeout("a write of two script calls", two_calls).await?;
    }
    assert_eq!(receipts(server).len(), 1);
    assert!(client.inspect("*").await?.is_empty());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn write_takes_two_requests_on_every_topology() -> Result {
    let server = Server::start();
    assert_two_requests(server.url(), &server).await?;
    let group = Group::start(1).await;
    assert_two_requests(group.url(), &group.servers[0]).await?;
    let cluster = Cluster::start(1, 0).await;
    assert_two_requests(cluster.url(), &cluster.nodes[0]).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn each_lock_and_client_has_one_receipt_that_expires() -> Result {
    let server = Server::start();
    let clients = [connect(server.url()).await?, connect(server.url()).await?];
    let locks = clients.iter().flat_map(|client| ["a", "b"].map(|name| client.fair_lock(name)));
    try_join_all(locks.cycle().take(200).map(write)).await?;
    assert_eq!(receipts(&server).len(), 4);
    assert_eq!(
        command(&server, "KEYS lockwright:{[ab]}*").items().len(),
        4 + 2
    );
    for key in receipts(&server) {
        assert_eq!(command(&server, &format!("HLEN {key}")).int(), 1);
        assert!((1..=60_000).contains(&command(&server, &format!("PTTL {key}")).int()));
    }
    Ok(())
}

/// Writes once under each name, with each kind of lock in turn.
///
/// Few writes run at once, because those in flight during a stall leave their receipts to expire.
async fn write_each(client: &Client, names: Range<usize>) -> Result {
    let lock = |name: usize| exclusive_locks(client, &name.to_string())[name % 3].clone();
    for names in Vec::from_iter(names).chunks(3) {
        try_join_all(names.iter().map(|&name| write(lock(name)))).await?;
    }
    Ok(())
}

/// Fails if `server` keeps more than `limit` receipts until they expire.
async fn assert_receipts_fall_to(server: &Server, limit: usize) {
    eventually("the removal of receipts", || {
        receipts(server).len() <= limit
    })
    .await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn receipts_do_not_accumulate_with_the_number_of_names() -> Result {
    let (server, cluster) = (Server::start(), Cluster::start(1, 0).await);
    for (url, server) in [(server.url(), &server), (cluster.url(), &cluster.nodes[0])] {
        let clients = [connect(url.clone()).await?, connect(url).await?];
        for client in &clients {
            write_each(client, 0..500).await?;
        }
        assert_receipts_fall_to(server, clients.len() * MAX_RECEIPTS).await;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn removal_spares_the_receipt_of_a_later_write() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await?;
    write(client.lock("a")).await?;
    let receipt = receipts(&server).remove(0);
    let running = Running::start(client.lock("a")).await?;
    let ticket = write_receipt(&server, &client, "a", &receipt).await?;

    write_each(&client, 1..MAX_RECEIPTS + SPARE_WRITES).await?;
    assert_receipts_fall_to(&server, 1 + SPARE_WRITES).await;
    assert!(receipts(&server).contains(&receipt));
    // The hold goes last, because a renewal before the client's own `finish` would report a loss.
    server.connection().ok(&["HDEL", "lockwright:{a}", &ticket]);
    assert_eq!(running.end().await, Ok(()));
    Ok(())
}

/// Writes the receipt that a `finish` of the lock's holder would, and returns the holder's ticket.
async fn write_receipt(
    server: &Server,
    client: &Client,
    name: &str,
    receipt: &str,
) -> Result<String> {
    let ticket = client.inspect(name).await?.remove(0).holders.remove(0).ticket;
    let number = ticket.split([':', '.']).nth(1).expect("a number");
    server.connection().ok(&["HSET", receipt, "number", number]);
    Ok(ticket)
}

/// A sharding proxy also rejects a call as a whole.
#[tokio::test]
#[ignore = "needs Redis"]
async fn receipts_are_removed_one_by_one_if_their_batch_is_rejected() -> Result {
    let server = Server::start();
    let client = connect_with_keys(&server, "~lockwright:*").await?;
    write(client.lock("a")).await?;
    let denied = receipts(&server).remove(0);
    command(
        &server,
        "ACL SETUSER worker resetkeys ~lockwright:{[0-9]* ~lockwright:{lockwright:*",
    );
    write_each(&client, 1..MAX_RECEIPTS + SPARE_WRITES).await?;
    assert_receipts_fall_to(&server, 1 + SPARE_WRITES).await;
    assert!(receipts(&server).contains(&denied));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn other_writes_leave_no_receipt() -> Result {
    let server = start_primary();
    let _replica = start_replica(&server);
    wait_for_replicas(&server, 1).await;
    let client = connect(server.url()).await?;
    let lock = client.lock("a");
    lock.call(|_| write(lock.clone())).await?;
    write(Lock::all([client.lock("a"), client.lock("b")])).await?;
    write(client.lock("a").lease(61 * SECOND)).await?;
    write(client.semaphore("pool", 1)).await?;
    write(client.rw_lock("a").read()).await?;
    let replicated = Client::connect(format!("{}?replicas=1", server.url())).await?;
    write(replicated.lock("a")).await?;
    lock.call_to_completion(async |held| held.keep_for(60 * SECOND)).await?;
    assert!(client.lock("a").is_locked().await?);
    assert_eq!(receipts(&server), [""; 0]);
    Ok(())
}

/// Returns the outcome of a write whose release meets `fault`, after `during_work` has run.
async fn write_through_fault(fault: Fault, has_waiter: bool, during_work: &str) -> Result<Outcome> {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let (client, other) = (connect(proxy.url()).await?, connect(server.url()).await?);
    // This receipt must not count for the next ticket.
    write(client.lock("a")).await?;
    let running = Running::start(client.lock("a")).await?;
    let waiter = has_waiter.then(|| tokio::spawn(write(other.lock("a"))));
    wait_for_waiters(&other, "a", has_waiter.into()).await;
    command(&server, during_work);
    proxy.inject(FINISH, fault, 1);
    let outcome = running.end().await;
    assert_eq!(proxy.clear_faults(), 0, "no release was sent");
    command(&server, "CONFIG SET maxmemory 0");
    if let Some(waiter) = waiter {
        // A full server refuses the waiter if it has to repeat its request.
        let outcome = with_timeout("the waiter", waiter).await?;
        assert!(
            outcome.is_ok() || during_work.contains("maxmemory"),
            "{outcome:?}"
        );
    }
    wait_until_no_locks(&other).await;
    Ok(outcome)
}

fn faults() -> impl Iterator<Item = (Fault, bool)> {
    let faults = [Fault::Drop, Fault::TruncateReply(0)].into_iter();
    faults.flat_map(|fault| [(fault, false), (fault, true)])
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lost_request_or_reply_fails_no_write() -> Result {
    for during_work in ["PING", "CONFIG SET maxmemory 1"] {
        for (fault, has_waiter) in faults() {
            let outcome = write_through_fault(fault, has_waiter, during_work).await?;
            assert_eq!(outcome, Ok(()), "{during_work}, {fault:?}, {has_waiter}");
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lost_request_or_reply_hides_no_loss() -> Result {
    for (fault, has_waiter) in faults() {
        let outcome = write_through_fault(fault, has_waiter, "DEL lockwright:{a}").await?;
        assert!(is_forgotten(&outcome), "{fault:?}: {outcome:?}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn foreign_data_in_place_of_the_receipt_fails_no_write() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await?;
    write(client.lock("a")).await?;
    let key = receipts(&server).remove(0);
    command(&server, &format!("SET {key} foreign"));
    write(client.lock("a")).await?;
    wait_until_no_locks(&client).await;
    assert_eq!(command(&server, &format!("GET {key}")).text(), "foreign");
    Ok(())
}

async fn connect_with_keys(server: &Server, keys: &str) -> Result<Client> {
    const COMMANDS: &str = "+info +select +cluster|slots +subscribe +script|load +evalsha +time \
        +exists +pexpire +pttl +hdel +hgetall +hmget +hset +lindex +lpop +lpos +lrange +lrem +rpush \
        +publish +pubsub|numsub +scan";
    let rules = format!("on >rose resetchannels &lockwright:wake:* {keys} {COMMANDS}");
    command(server, &format!("ACL SETUSER worker {rules}"));
    connect(server.url().replace("//", "//worker:rose@")).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn documented_acl_admits_receipts() -> Result {
    let server = Server::start();
    let client = connect_with_keys(&server, "~lockwright:*").await?;
    write(client.lock("a")).await?;
    assert_eq!(receipts(&server).len(), 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn acl_that_denies_receipts_fails_no_write_and_no_other_request() -> Result {
    let server = Server::start();
    let keys =
        "~lockwright:{*} ~lockwright:{*}:queue ~lockwright:{*}:fenced ~lockwright:{lockwright:*";
    let client = connect_with_keys(&server, keys).await?;
    let other = connect(server.url()).await?;
    let section = async |number: usize| {
        let lock = client.lock(number.to_string());
        match number % 2 {
            0 => write(lock).await,
            _ => lock.call(async |_| Ok(())).await,
        }
    };
    for _ in 0..5 {
        try_join_all((0..16).map(section)).await?;
        assert!(other.inspect("*").await?.is_empty(), "a lock is still held");
        command(&server, "ACL LOG RESET");
    }
    write(client.lock("a")).await?;
    assert_eq!(command(&server, "ACL LOG").items(), []);

    // A client that has yet to be denied still reports a loss at once.
    let running = Running::start(connect_with_keys(&server, keys).await?.lock("a")).await?;
    command(&server, "DEL lockwright:{a}");
    assert!(is_forgotten(&running.end().await));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn write_succeeds_while_its_slot_migrates() -> Result {
    let cluster = Cluster::start(3, 0).await;
    let (client, name) = (
        connect(cluster.url()).await?,
        SlotName::new(&cluster, 0, "a"),
    );
    let running = Running::start(client.lock(&name.text)).await?;
    cluster.open_slot(name.slot, 0, 1);
    // `finish` is refused, so a renewal confirms the hold. The release waits for the migration.
    let renewals = cluster.nodes[0].command_calls(&["hset"]);
    let migration = async {
        eventually("the renewal", || {
            cluster.nodes[0].command_calls(&["hset"]) > renewals
        })
        .await;
        cluster.move_slot(name.slot, 0, 1);
    };
    assert_eq!(tokio::join!(running.end(), migration).0, Ok(()));
    write(client.lock(&name.text)).await?;
    assert_eq!(receipts(&cluster.nodes[1]).len(), 1);
    Ok(())
}

/// Three writes, of which the next primary will have the hold, the receipt, and neither.
struct BeforeFailover([Running; 3]);

impl BeforeFailover {
    async fn start(client: &Client, names: [&str; 3], primary: &Server) -> Result<Self> {
        let [held, released, lost] = names;
        write(client.lock(released)).await?;
        let writes = [
            Running::start(client.lock(held)).await?,
            Running::start(client.lock(released)).await?,
            Running::start(client.lock(lost)).await?,
        ];
        // The primary dies between the replication of this `finish` and its reply.
        let receipt = receipts(primary).remove(0);
        let ticket = write_receipt(primary, client, released, &receipt).await?;
        let mut connection = primary.connection();
        connection.ok(&["HDEL", &format!("lockwright:{{{released}}}"), &ticket]);
        // A hash with its token and without its hold shows that the hold has ended.
        let key = format!("lockwright:{{{lost}}}");
        let fields = connection.ok(&["HKEYS", &key]).strings();
        for field in fields.iter().filter(|it| *it != "token") {
            connection.ok(&["HDEL", &key, field]);
        }
        assert_eq!(connection.ok(&["WAIT", "1", "20000"]).int(), 1);
        Ok(Self(writes))
    }

    async fn assert_outcomes(self) {
        let outcomes = join_all(self.0.map(Running::end)).await;
        assert_eq!(outcomes[..2], [Ok(()), Ok(())]);
        assert!(is_forgotten(&outcomes[2]), "{outcomes:?}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn new_primary_of_a_sentinel_group_decides_each_outcome() -> Result {
    let mut group = Group::start(1).await;
    let client = connect(group.url()).await?;
    let writes = BeforeFailover::start(&client, ["a", "b", "c"], &group.servers[0]).await?;
    group.servers[0].kill();
    writes.assert_outcomes().await;
    wait_until_no_locks(&client).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn new_primary_of_a_shard_decides_each_outcome() -> Result {
    let mut cluster = Cluster::start(3, 1).await;
    cluster.replicate(0, 3).await;
    let client = connect(cluster.url()).await?;
    let names = ["a", "b", "c"].map(|prefix| SlotName::new(&cluster, 0, prefix).text);
    let names = names.each_ref().map(String::as_str);
    let writes = BeforeFailover::start(&client, names, &cluster.nodes[0]).await?;
    cluster.nodes[0].kill();
    let failover = async { drop(cluster.ok(3, "CLUSTER FAILOVER TAKEOVER")) };
    tokio::join!(biased; writes.assert_outcomes(), failover);
    Ok(())
}
