//! The probes of a nested call that is still waiting: what `close` and a narrow ACL do with them.

use client_support::clients::wait_for_waiters;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use lockwright::{Client, Guard, Lock, LockError};
use support::cluster::Cluster;
use support::logs;
use support::progress::count_reaches;
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::task::JoinHandle;

use crate::Result;
use crate::harness::command;

/// A call that holds `outer`, waits for `inner` and is no longer polled.
struct NestedWait {
    client: Client,
    probe_key: String,
    /// Another client's acquire of `outer`.
    next: JoinHandle<std::result::Result<Guard, LockError>>,
    _call: BoxFuture<'static, std::result::Result<Guard, LockError>>,
    _inner: Guard,
}

impl NestedWait {
    async fn start(url: &str, server: &Server) -> Result<Self> {
        let (client, other) = (Client::connect(url).await?, Client::connect(url).await?);
        let (guard, inner) = (other.lock("inner").await?, client.lock("inner"));
        let mut call = client.lock("outer").call(move |_| inner.lock()).boxed();
        let find = "return redis.call('KEYS', '*lockwright:probe:*')[1] or ''";
        let probe_key = || server.connection().ok(&["EVAL", find, "0"]).text();
        let contend = async {
            wait_for_waiters(&other, "inner", 1).await;
            let next = tokio::spawn(other.lock("outer").lock());
            eventually("the probe", || !probe_key().is_empty()).await;
            Some(next)
        };
        let next = tokio::select! {
            _ = &mut call => None,
            next = contend => next,
        };
        Ok(Self {
            client,
            probe_key: probe_key(),
            next: next.expect("the call is still waiting"),
            _call: call,
            _inner: guard,
        })
    }
}

/// A probe that outlived its call could complete a false cycle.
#[tokio::test]
#[ignore = "needs Redis"]
async fn close_releases_a_probe() -> Result {
    let server = Server::start();
    let wait = NestedWait::start(&server.url(), &server).await?;
    let fields = || server.connection().ok(&["HLEN", &wait.probe_key]).int();
    assert_eq!(fields(), 2, "the token and the probe");
    wait.client.close().await;
    assert_eq!(fields(), 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn close_does_not_wait_for_a_probe_whose_slot_is_down() -> Result {
    let cluster = Cluster::start(1, 0).await;
    let _collecting = logs::collect();
    let wait = NestedWait::start(&cluster.url(), &cluster.nodes[0]).await?;
    let slot = cluster.ok(0, &format!("CLUSTER KEYSLOT {}", wait.probe_key)).int();
    cluster.ok(0, &format!("CLUSTER DELSLOTS {slot}"));

    wait.client.close().await;
    let mut lines = logs::thread_lines();
    lines.retain(|line| line.contains("closed without a reply"));
    assert!(lines.is_empty(), "{lines:#?}");
    with_timeout("the outer lock", wait.next).await??.unlock().await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn acl_that_denies_probes_does_not_suspend_batching() -> Result {
    const HELD: usize = 8;
    const BURST: u64 = 200;
    let server = Server::start();
    // The second pattern admits the random name with which the client checks its connection.
    let keys = "~lockwright:{shop:* ~lockwright:{web-* ~lockwright:{lockwright:epoch:*";
    command(
        &server,
        &format!("ACL SETUSER shop on >rose &* +@all {keys}"),
    );
    let url = server.url().replace("//", "//shop:rose@");
    let client = Client::connect(url).name("web").await?;
    let other = Client::connect(server.url()).await?;
    let (_stock, stock) = (other.lock("shop:stock").await?, client.lock("shop:stock"));

    // A call posts the probes for all of its locks together.
    let orders = Vec::from_iter((0..HELD).map(|n| format!("shop:order:{n}")));
    let all_orders = Lock::all(orders.iter().map(|name| client.lock(name)));
    tokio::spawn(all_orders.call(move |_| stock.lock()));
    wait_for_waiters(&other, "shop:stock", 1).await;
    for name in &orders {
        tokio::spawn(other.lock(name).lock());
    }
    let denied_keys = async || command(&server, "ACL LOG 128").items().len();
    count_reaches("the denied probes", HELD, denied_keys).await;

    let before = server.script_calls();
    let _guards = try_join_all((0..BURST).map(|n| client.lock(format!("shop:{n}")).lock())).await?;
    let calls = server.script_calls() - before;
    assert!(calls < BURST, "{calls} script calls");
    Ok(())
}
