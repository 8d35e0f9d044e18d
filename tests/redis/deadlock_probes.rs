//! What `close` does with the probe of a nested call that is still waiting.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockwright::{Client, Guard, LockError};
use tokio::task::JoinHandle;

use crate::Result;
use crate::clients::wait_for_waiters;
use crate::support::cluster::Cluster;
use crate::support::logs;
use crate::support::server::Server;
use crate::support::time::{eventually, with_timeout};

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
