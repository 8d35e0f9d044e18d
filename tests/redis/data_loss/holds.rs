//! Every kind of hold survives a loss of data, on every kind of deployment.

use std::collections::BTreeMap;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use futures_util::future::try_join_all;
use lockwright::{Client, Guard, Held, Lock, LockError, Owner};
use support::failover::{Failover, Route};
use support::resp::Reply;
use support::server::Server;
use support::time::with_timeout;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::deployment::{Deployment, Fault};
use crate::harness::{ContendedLock, command, connect};
use crate::{Result, SECOND};

/// The locks that [`Holds`] has to itself.
const EXCLUSIVE: [&str; 7] = [
    "plain",
    "fair",
    "write",
    "left",
    "right",
    "nested",
    "completion",
];

/// One hold of each kind.
struct Holds {
    client: Client,
    guards: Vec<Guard>,
    calls: Vec<Call>,
    /// What the server had before any fault.
    holders: BTreeMap<String, Vec<(String, u32)>>,
}

/// Work that runs until it is told to finish.
struct Call {
    held: Held,
    finish: oneshot::Sender<()>,
    task: JoinHandle<Result>,
}

impl Call {
    /// Re-enters `lock` before the fault, and again after it.
    async fn start(lock: Lock, is_cancellable: bool) -> Result<Self> {
        let ((start, started), (finish, finished)) = (oneshot::channel(), oneshot::channel());
        let inner = lock.clone();
        let work = async move |outer: Held| {
            let token = inner.call(async |held| {
                let _ = start.send(held);
                finished.await?;
                inner.call(async |held| anyhow::Ok(held.token())).await
            });
            assert_eq!(token.await?, outer.token());
            anyhow::Ok(())
        };
        let task = match is_cancellable {
            true => tokio::spawn(lock.call(work)),
            false => tokio::spawn(lock.call_to_completion(work)),
        };
        let held = with_timeout("the work", started).await?;
        Ok(Self { held, finish, task })
    }
}

impl Holds {
    async fn acquire(client: Client) -> Result<Self> {
        let locks = [
            client.lock("plain"),
            client.fair_lock("fair"),
            client.rw_lock("write").write(),
            client.lock_all(["left", "right"]),
            client.rw_lock("read").read(),
            client.semaphore("permits", 4).weight(2),
            client.semaphore("permits", 4),
        ];
        let mut guards = Vec::new();
        for lock in locks {
            guards.push(Owner::new().scope(lock.lock()).await?);
        }
        let calls = vec![
            Call::start(client.lock("nested"), true).await?,
            Call::start(client.lock("completion"), false).await?,
        ];
        let holders = holders(&client).await?;
        Ok(Self {
            client,
            guards,
            calls,
            holders,
        })
    }

    fn token_of(&self, name: &str) -> i64 {
        let of_guards = self.guards.iter().map(|it| it.token_of(name));
        let of_calls = self.calls.iter().map(|it| it.held.token_of(name));
        of_guards.chain(of_calls).flatten().max().expect("a hold")
    }

    async fn assert_kept(&self, rival: &Client, after: &str) -> Result {
        let attempts = conflicting_locks(rival).map(async |(name, lock)| {
            let guard = with_timeout("the attempt", lock.try_lock()).await?;
            assert!(guard.is_none(), "{name} has a second holder after {after}");
            anyhow::Ok(())
        });
        try_join_all(attempts).await?;
        assert!(self.guards.iter().all(Guard::is_held), "after {after}");
        assert!(
            self.calls.iter().all(|it| it.held.is_held()),
            "after {after}"
        );
        assert_eq!(holders(rival).await?, self.holders, "after {after}");
        // The restored holds exclude no more than they did.
        for lock in [rival.rw_lock("read").read(), rival.semaphore("permits", 4)] {
            lock.try_lock().await?.expect("room beside the holder").unlock().await?;
        }
        Ok(())
    }

    /// A multi-lock or a renewal can raise a stored token to another one of the same client.
    fn assert_tokens_are_stored(&self, servers: &[Server], after: &str) {
        let tokens = EXCLUSIVE.map(|name| self.token_of(name));
        for (name, token) in EXCLUSIVE.into_iter().zip(tokens) {
            let request = ["HGET", &format!("lockwright:{{{name}}}"), "token"];
            let mut replies = servers.iter().map(|it| it.connection().call(&request));
            let stored = replies.find(|it| matches!(it, Reply::Bulk(_))).expect("a token");
            let stored = stored.text().parse().expect("a number");
            assert!(
                stored >= token && tokens.contains(&stored),
                "{name} has {stored} after {after}: {tokens:?}"
            );
        }
    }

    async fn release_to(self, rival: &Client) -> Result {
        let next =
            Vec::from_iter(conflicting_locks(rival).map(|(it, lock)| (self.token_of(it), lock)));
        for guard in self.guards {
            guard.unlock().await?;
        }
        for Call { finish, task, .. } in self.calls {
            let _ = finish.send(());
            with_timeout("the call", task).await??;
        }
        for (token, lock) in next {
            let guard = with_timeout("the lock", lock.lock()).await?;
            assert!(guard.token() > token, "{}", guard.name());
            guard.unlock().await?;
        }
        wait_until_no_locks(&self.client).await;
        Ok(())
    }
}

/// Returns a request for each name that the [`Holds`] leave no room for.
fn conflicting_locks(client: &Client) -> impl Iterator<Item = (&'static str, Lock)> {
    let shared = [
        ("read", client.rw_lock("read").write()),
        ("permits", client.semaphore("permits", 4).weight(2)),
    ];
    EXCLUSIVE.map(|name| (name, client.lock(name))).into_iter().chain(shared)
}

/// Returns the tickets and permits of each lock's holders.
async fn holders(client: &Client) -> Result<BTreeMap<String, Vec<(String, u32)>>> {
    let mut holders = BTreeMap::new();
    for name in EXCLUSIVE.into_iter().chain(["read", "permits"]) {
        let all = client.inspect(name).await?.into_iter().flat_map(|lock| lock.holders);
        let mut all = Vec::from_iter(all.map(|it| (it.ticket, it.permits)));
        all.sort();
        holders.insert(name.to_owned(), all);
    }
    Ok(holders)
}

async fn assert_holds_survive(mut deployment: Deployment, faults: &[Fault]) -> Result {
    let (holder, rival) = tokio::join!(deployment.connect(), deployment.connect());
    // The snapshot has earlier holders of most locks, and lacks the others altogether.
    let earlier = conflicting_locks(&rival).skip(1).take(EXCLUSIVE.len());
    let earlier = try_join_all(earlier.map(|(_, lock)| lock.lock())).await?;
    deployment.save();
    try_join_all(earlier.into_iter().map(Guard::unlock)).await?;

    let holds = Holds::acquire(holder).await?;
    for &fault in faults {
        deployment.inject(fault);
        let after = format!("{fault:?}");
        // A newcomer has never seen the earlier data.
        let newcomer = deployment.connect().await;
        holds.assert_kept(&newcomer, &after).await?;
        newcomer.close().await;
        holds.assert_kept(&rival, &after).await?;
        holds.assert_tokens_are_stored(&deployment.servers, &after);
    }
    holds.release_to(&rival).await
}

async fn assert_holds_survive_every_fault(start: impl Fn() -> Deployment) -> Result {
    tokio::try_join!(
        assert_holds_survive(start(), &[Fault::Restart, Fault::Flush]),
        assert_holds_survive(start(), &[Fault::Flush, Fault::OldSnapshot]),
    )?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holds_survive_on_a_single_server() -> Result {
    assert_holds_survive_every_fault(Deployment::single).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holds_survive_with_the_minimum_acl() -> Result {
    assert_holds_survive_every_fault(|| Deployment::restricted(&[])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holds_survive_if_persist_is_denied() -> Result {
    assert_holds_survive_every_fault(|| Deployment::restricted(&["+persist", "+hlen"])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holds_survive_if_info_is_denied() -> Result {
    assert_holds_survive_every_fault(|| Deployment::restricted(&["+info"])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holds_survive_in_polling_mode() -> Result {
    assert_holds_survive_every_fault(Deployment::polling).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holds_survive_behind_sentinel() -> Result {
    assert_holds_survive_every_fault(Deployment::sentinel).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holds_survive_on_a_cluster() -> Result {
    let faults = [Fault::Flush, Fault::Restart, Fault::Flush];
    assert_holds_survive(Deployment::cluster().await, &faults).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holds_survive_a_failover_to_a_replica_that_lacks_them() -> Result {
    let mut servers = Failover::start(Route::Sentinel).await;
    let (holder, rival) = tokio::join!(connect(servers.url()), connect(servers.url()));
    servers.promote().await;
    let holds = Holds::acquire(holder).await?;
    servers.finish();
    holds.assert_kept(&rival, "the failover").await?;
    holds.release_to(&rival).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn waiter_queues_again_behind_the_holder() -> Result {
    let mut contended = ContendedLock::new().await?;
    for fault in ["restart", "FLUSHALL"] {
        match fault {
            "restart" => contended.server.restart(),
            line => drop(command(&contended.server, line)),
        }
        wait_for_waiters(&contended.holder, "a", 1).await;
        assert!(contended.guard.is_held() && !contended.next.is_finished());
    }
    contended.assert_handoff_within(10 * SECOND).await
}

/// On one thread, the release is the first that the client hears of the flush.
#[tokio::test]
#[ignore = "needs Redis"]
async fn unlock_succeeds_after_a_flush_but_reports_a_deleted_key() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await;
    for (line, result) in [
        ("FLUSHALL", Ok(())),
        ("DEL lockwright:{a}", Err(LockError::Lost)),
    ] {
        let guard = client.lock("a").await?;
        command(&server, line);
        assert_eq!(guard.unlock().await, result, "{line}");
    }
    Ok(())
}
