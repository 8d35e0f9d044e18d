//! Runtimes that shut down while requests are in flight.

use std::thread;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::harness::connect;
use crate::support::proxy::{Direction, Proxy};
use crate::support::server::Server;
use crate::support::time::with_timeout;
use crate::{MILLI, Result, SECOND};

/// An in-flight request holds timers of the runtime that polled it.
#[tokio::test]
#[ignore = "needs Redis"]
async fn waiter_inherits_a_request_from_a_stopped_runtime() -> Result {
    let server = Server::start();
    let (client, other) = (connect(server.url()).await, tokio::runtime::Runtime::new()?);
    let [mut first, mut next] = [(); 2].map(|()| Box::pin(client.lock("a").lock()));
    {
        let _other = other.enter();
        assert!((&mut first).now_or_never().is_none());
    }
    assert!((&mut next).now_or_never().is_none());
    other.shutdown_background();
    drop(first);
    next.await?.unlock().await?;
    Ok(())
}

/// A thread releases locks while the client's runtime is shutting down.
#[test]
#[ignore = "needs Redis"]
fn runtime_shutdown_does_not_panic_other_threads() -> Result {
    let server = Server::start();
    for round in 0..100 {
        let runtime = Runtime::new()?;
        let client = runtime.block_on(connect(server.url()));
        let [dropped, unlocked, kept] = ["dropped", "unlocked", "kept"]
            .map(|name| runtime.block_on(client.lock(format!("{name} {round}")).lock()));
        let (dropped, unlocked, kept) = (dropped?, unlocked?, kept?);
        let thread = thread::spawn(move || {
            drop(dropped);
            let _ = futures_executor::block_on(unlocked.unlock());
            let _ = futures_executor::block_on(kept.keep_for(MILLI));
            futures_executor::block_on(client.close());
        });
        thread::sleep(Duration::from_micros(fastrand::u64(..600)));
        let started = Instant::now();
        drop(runtime);
        thread.join().expect("the thread should not panic");
        assert!(started.elapsed() < 5 * SECOND, "{:?}", started.elapsed());
    }
    Ok(())
}

/// The server is unreachable, so the release would otherwise be retried for a full lease.
#[test]
#[ignore = "needs Redis"]
fn pending_unlock_completes_on_runtime_shutdown() -> Result {
    let (first, second) = (Runtime::new()?, Runtime::new()?);
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let guard = first.block_on(async { connect(proxy.url()).await.lock("a").await })?;
    proxy.black_hole(Direction::ToServer);
    let mut unlock = Box::pin(guard.unlock());
    second.block_on(async { assert!((&mut unlock).now_or_never().is_none()) });
    drop(first);
    second.block_on(with_timeout("the release", unlock))?;
    Ok(())
}

#[test]
#[ignore = "needs Redis"]
fn close_flushes_pending_releases() {
    let server = Server::start();
    let other = Runtime::new().unwrap();
    let observer = other.block_on(connect(server.url()));
    let names = || (0..1000).map(|number| number.to_string());
    Runtime::new().unwrap().block_on(async {
        let client = connect(server.url()).await;
        let guards = try_join_all(names().map(|name| client.lock(name).lock()))
            .await
            .unwrap();
        drop(guards);
        client.close().await;
    });
    let all = other
        .block_on(observer.lock_all(names()).try_lock())
        .unwrap();
    assert!(all.is_some());
}
