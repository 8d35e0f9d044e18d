//! Runtimes that shut down while requests are in flight.

use std::collections::HashMap;
use std::thread;
use std::time::Duration;

use client_support::clients::wait_until_no_locks;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use support::cluster::Cluster;
use support::proxy::{Direction, Proxy};
use support::redlock::aged_proxy;
use support::sentinel::Group;
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;

use crate::harness::{command, connect, redisson_url};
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
        let guards = try_join_all(names().map(|name| client.lock(name).lock())).await.unwrap();
        drop(guards);
        client.close().await;
    });
    let all = other.block_on(observer.lock_all(names()).try_lock()).unwrap();
    assert!(all.is_some());
}

/// The process may end right afterwards, so the exit blocks until its time limit or the last reply.
#[test]
#[ignore = "needs Redis"]
fn exit_without_close_waits_for_its_releases() -> Result {
    let server = Server::start();
    let observer_runtime = Runtime::new()?;
    let observer = observer_runtime.block_on(connect(server.url()));
    for is_synchronous in [false, true] {
        let main = async {
            let cache = connect(server.url()).await.cache::<u32>("prices", 1000);
            for key in 0..1000 {
                let load = async { Ok::<_, lockwright::LockError>(key) };
                cache.get(&key.to_string(), load).await?;
            }
            anyhow::Ok(Instant::now())
        };
        let returned_at = match is_synchronous {
            true => lockwright::block_on(main)?,
            false => Runtime::new()?.block_on(main)?,
        };
        let is_too_slow = returned_at.elapsed() >= SECOND;
        let left = observer_runtime.block_on(observer.inspect("*"))?;
        assert!(
            left.is_empty() || is_too_slow,
            "{} locks, synchronous: {is_synchronous}",
            left.len()
        );
        server.connection().ok(&["FLUSHALL"]);
    }
    Ok(())
}

/// As in a test suite, which has a runtime for each test, and shares a slow server.
#[test]
#[ignore = "needs Redis"]
fn exit_keeps_releasing_while_its_process_runs() -> Result {
    let server = Server::start();
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let url = server.url() + "?lease=1h";
    let guard = runtime.block_on(async { connect(url).await.lock("a").await })?;
    runtime.spawn(guard.run(std::future::pending::<()>()));
    server.signal("STOP");
    drop(runtime);
    // Longer than the exit's time limit, and than the request that was then in flight.
    thread::sleep(2 * SECOND);
    server.signal("CONT");
    Runtime::new()?.block_on(async { wait_until_no_locks(&connect(server.url()).await).await });
    Ok(())
}

/// Each command before the release can cost a round trip. fred opens a connection with three.
#[test]
#[ignore = "needs Redis"]
fn exit_sends_only_the_drivers_greeting_before_its_releases() -> Result {
    let setup = Runtime::new()?;
    let (server, cluster) = (Server::start(), setup.block_on(Cluster::start(1, 0)));
    let group = setup.block_on(Group::start(0));
    let voters: [Server; 3] = std::array::from_fn(|_| Server::start());
    let proxies = voters.each_ref().map(aged_proxy);
    let hosts = proxies.each_ref().map(|it| format!("127.0.0.1:{}", it.port()));
    // The exit waits only for a majority, which must include the monitored server, however slow.
    proxies[0].delay(100 * MILLI);
    proxies[2].refuse(true);
    for (url, server) in [
        (server.url(), &server),
        (server.url() + "?polling=true", &server),
        (redisson_url(&server), &server),
        (cluster.url(), &cluster.nodes[0]),
        (group.url(), &group.servers[0]),
        (format!("redlock://{}", hosts.join(",")), &voters[0]),
    ] {
        // It sends nothing unless it is driven.
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let guard = runtime.block_on(async { connect(url.clone()).await.lock("a").await })?;
        runtime.spawn(guard.run(std::future::pending::<()>()));
        let mut monitor = server.connection();
        monitor.ok(&["MONITOR"]);
        drop(runtime);

        // The commands by client address. Sentinels have connections too.
        let mut commands = HashMap::<String, Vec<String>>::new();
        let greeting = loop {
            let line = monitor.read().text();
            let (client, command) = line.split_once("] ").expect("a command");
            let sent = commands.entry(client.rsplit(' ').next().unwrap().into()).or_default();
            if command.contains("\"release\"") {
                break sent;
            }
            sent.push(command.to_owned());
        };
        // The slot map is refreshed without delaying the release.
        greeting.retain(|command| !command.starts_with("\"CLUSTER"));
        assert!(greeting.len() <= 3, "{url}: {greeting:?}");
    }
    Ok(())
}

#[test]
#[ignore = "needs Redis"]
fn exit_authenticates_and_reloads_a_missing_script() -> Result {
    let server = Server::start();
    command(&server, "ACL SETUSER worker on >sesame ~* &* +@all");
    let url = server.url().replace("//", "//worker:sesame@") + "/2?lease=1h";
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let guard = runtime.block_on(async { connect(url.clone()).await.lock("a").await })?;
    runtime.spawn(guard.run(std::future::pending::<()>()));
    command(&server, "SCRIPT FLUSH");
    drop(runtime);
    let mut admin = server.connection();
    admin.ok(&["SELECT", "2"]);
    let is_released = || admin.ok(&["HLEN", "lockwright:{a}"]).int() == 1;
    Runtime::new()?.block_on(eventually("the release", is_released));
    Ok(())
}

#[test]
#[ignore = "needs Redis"]
fn exit_does_not_wait_for_a_hung_server() -> Result {
    let (server, runtime) = (Server::start(), Runtime::new()?);
    runtime.block_on(async {
        for name in 0..100 {
            let connect = lockwright::Client::connect(server.url()).lease(3600 * SECOND);
            let guard = connect.await?.lock(name.to_string()).await?;
            tokio::spawn(guard.run(std::future::pending::<()>()));
        }
        anyhow::Ok(())
    })?;
    server.signal("STOP");
    Runtime::new()?.block_on(async {
        let exit = tokio::task::spawn_blocking(|| drop(runtime));
        Ok(with_timeout("the exit", exit).await?)
    })
}

/// Its write may still reach the database, after a cache has loaded the old value.
#[test]
#[ignore = "needs Redis"]
fn exit_leaves_an_interrupted_write_to_expire() -> Result {
    let server = Server::start();
    Runtime::new()?.block_on(async {
        let client = connect(server.url()).await;
        let (started, has_started) = tokio::sync::oneshot::channel();
        let write = client.lock("write").call_to_completion(|_| async {
            let _ = started.send(());
            std::future::pending::<Result>().await
        });
        tokio::spawn(client.lock("outer").call(|_| write));
        let ordinary = client.lock("ordinary").await?;
        tokio::spawn(ordinary.run(std::future::pending::<()>()));
        anyhow::Ok(has_started.await?)
    })?;
    Runtime::new()?.block_on(async {
        let observer = connect(server.url()).await;
        with_timeout("the release", observer.lock("ordinary").lock())
            .await?
            .unlock()
            .await?;
        let names = observer.inspect("*").await?.into_iter().map(|it| it.name);
        assert_eq!(names.collect::<Vec<_>>(), ["outer", "write"]);
        Ok(())
    })
}

#[test]
#[ignore = "needs Redis"]
fn exit_completes_an_interrupted_close() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    Runtime::new()?.block_on(async {
        let connect = lockwright::Client::connect(proxy.url()).lease(3600 * SECOND);
        let client = connect.await?;
        let _guard = client.lock("a").await?;
        proxy.black_hole(Direction::ToServer);
        proxy.heal_new_connections();
        assert!(client.close().now_or_never().is_none());
        anyhow::Ok(())
    })?;
    Runtime::new()?.block_on(async {
        client_support::clients::wait_until_no_locks(&connect(server.url()).await).await;
        Ok(())
    })
}
