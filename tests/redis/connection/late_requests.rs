//! Requests that reach the server after their retry, and after later requests.

use client_support::clients::wait_until_no_locks;
use futures_util::future::try_join_all;
use lockwright::{Client, Lock, LockError, Owner};
use support::proxy::{Fault, Proxy};
use support::server::Server;
use support::time::{eventually, within};
use tokio::time::sleep;

use crate::harness::{MARGIN, connect};
use crate::{MILLI, Result, SECOND};

/// One client behind a proxy, and another that is connected directly.
struct Rig {
    one: Client,
    other: Client,
    proxy: Proxy,
    _server: Server,
}

impl Rig {
    async fn new() -> Self {
        let server = Server::start();
        let proxy = Proxy::to(server.port());
        Self {
            one: connect(proxy.url()).await,
            other: connect(server.url()).await,
            proxy,
            _server: server,
        }
    }

    fn capture(&self, operation: &str, fault: Fault) {
        self.proxy.inject(&format!("\r\n{operation}\r\n"), fault, 1);
    }

    /// Delivers the captured requests, and returns the first word of each reply.
    fn replay(&self) -> Vec<String> {
        let first_word = |text: String| text.split(' ').next().unwrap().to_owned();
        let replies = self.proxy.replay();
        replies.iter().map(|it| first_word(it.text())).collect()
    }
}

/// A hold orphaned by a late request is released as soon as another client requests the lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn late_or_duplicate_requests_do_not_affect_later_holds() -> Result {
    let calls = [Fault::Duplicate, Fault::Stall]
        .into_iter()
        .flat_map(|fault| ["acquire", "free"].map(|call| (fault, call)));
    try_join_all(calls.map(async |(fault, call)| {
        let server = Server::start();
        let proxy = Proxy::to(server.port());
        let (one, other) = (connect(proxy.url()).await, connect(server.url()).await);
        proxy.inject(call, fault, 1);
        one.lock("a").await?.unlock().await?;
        let again = one.lock("a").await?;
        assert_eq!(proxy.replay().len(), 1);
        assert!(
            other.lock("a").try_lock().await?.is_none(),
            "{fault:?} {call}"
        );
        again.unlock().await?;
        proxy.replay();
        within(SECOND + MARGIN, other.lock("a").lock()).await?.unlock().await?;
        wait_until_no_locks(&other).await;
        anyhow::Ok(())
    }))
    .await?;
    Ok(())
}

/// The late acquire recreates the ticket's hold, and the late detach would give it to the handle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn expired_handle_is_not_revived() -> Result {
    for is_write in [true, false] {
        let rig = Rig::new().await;
        let (lock, rival) = (rig.one.rw_lock("a"), rig.other.rw_lock("a").write());
        rig.capture("acquire", Fault::Duplicate);
        rig.capture("detach", Fault::Duplicate);
        let guard = if is_write { lock.write() } else { lock.read() }.await?;
        let handle = guard.detach(SECOND).await?;
        rival.lock().await?.unlock().await?;
        assert_eq!(rig.replay(), ["granted", "gone"]);
        assert_eq!(rig.other.resume(&handle).await.err(), Some(LockError::Lost));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn used_handle_is_not_revived() -> Result {
    let rig = Rig::new().await;
    rig.capture("acquire", Fault::Duplicate);
    rig.capture("detach", Fault::Duplicate);
    let guard = rig.one.semaphore("a", 3).fair().await?;
    let handle = guard.detach(600 * SECOND).await?;
    let _resumed = rig.other.resume(&handle).await?;
    sleep(2 * MILLI).await; // holds are told apart by the millisecond of their grant
    assert_eq!(rig.replay(), ["granted", "gone"]);
    assert_eq!(rig.other.resume(&handle).await.err(), Some(LockError::Lost));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn retried_detach_succeeds() -> Result {
    for fault in [Fault::Stall, Fault::TruncateReply(0)] {
        let rig = Rig::new().await;
        let guard = rig.one.rw_lock("a").read().await?;
        // Raises the token of `a`.
        let both = [rig.other.rw_lock("a").read(), rig.other.lock("b")];
        Lock::all(both).await?.unlock().await?;
        rig.capture("detach", fault);
        let handle = guard.detach(600 * SECOND).await?;
        assert_eq!(rig.proxy.clear_faults(), 0);
        rig.other.resume(&handle).await?.unlock().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn late_resume_keeps_the_owner() -> Result {
    let (rig, owner) = (Rig::new().await, Owner::new());
    let handle = rig.other.lock("a").await?.detach(600 * SECOND).await?;
    rig.capture("transfer", Fault::Duplicate);
    let _guard = owner.scope(rig.one.resume(&handle)).await?;
    assert_eq!(rig.replay(), ["granted"]);
    let reentry = owner.scope(rig.other.lock("a").try_lock()).await?;
    assert!(reentry.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn late_acquire_does_not_take_released_permits_back() -> Result {
    let rig = Rig::new().await;
    rig.capture("acquire", Fault::Duplicate);
    let mut guard = rig.one.semaphore("a", 3).weight(3).await?;
    guard.release_permits(1).await?;
    assert_eq!(rig.replay(), ["granted"]);
    let next = rig.other.semaphore("a", 3).try_lock().await?;
    assert!(next.expect("one permit is free").token() > guard.token());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn late_keep_does_not_shorten_a_longer_one() -> Result {
    // The first request creates the kept hold, and the second extends it.
    for stalled in 0..2 {
        let rig = Rig::new().await;
        let lock = rig.one.lock("a");
        let keep_thrice = async |_| {
            for (index, seconds) in [100, 200, 3600].into_iter().enumerate() {
                if index == stalled {
                    rig.capture("keep", Fault::Stall);
                }
                lock.lock().await?.keep_for(seconds * SECOND).await?;
            }
            anyhow::Ok(())
        };
        lock.with(keep_thrice).await??;
        assert_eq!(rig.replay(), ["granted"]);
        let holders = rig.other.inspect("a").await?.remove(0).holders;
        let longest = holders.iter().filter_map(|holder| holder.left).max();
        assert!(longest > Some(3000 * SECOND), "{longest:?}");
    }
    Ok(())
}

/// A size never expires, so a late pause would block every waiter for good.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn late_resize_does_not_replace_a_later_one() -> Result {
    let cases = [Fault::Duplicate, Fault::Stall]
        .into_iter()
        .flat_map(|fault| [(0, 3), (0, 2), (5, 3), (3, 0)].map(|sizes| (fault, sizes)));
    try_join_all(cases.map(async |(fault, (late, later))| {
        let rig = Rig::new().await;
        let pool = rig.other.semaphore("a", 3);
        rig.capture("resize", fault);
        rig.one.semaphore("a", 3).resize(late).await?;
        pool.resize(later).await?;
        assert_eq!(rig.replay(), ["size"]);
        assert_eq!(pool.size().await?, later, "{fault:?} resize({late})");
        anyhow::Ok(())
    }))
    .await?;
    Ok(())
}

/// The pause has not reached the server, so the later resize finds no size to replace.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn cancelled_or_retried_pause_does_not_undo_a_later_resize() -> Result {
    for is_cancelled in [true, false] {
        let rig = Rig::new().await;
        let (admin, pool) = (rig.one.semaphore("a", 3), rig.other.semaphore("a", 3));
        rig.capture("resize", Fault::Stall);
        let mut pause = Box::pin(admin.resize(0));
        tokio::select! {
            biased;
            () = eventually("the request", || rig.proxy.captured() > 0) => {}
            result = &mut pause => panic!("the request was not stalled: {result:?}"),
        }
        pool.resize(3).await?;
        if is_cancelled {
            drop(pause);
        } else {
            pause.await?;
        }
        assert_eq!(rig.replay(), ["size"]);
        assert_eq!(pool.size().await?, 3);
    }
    Ok(())
}
