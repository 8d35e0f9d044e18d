//! Programs that exit without `close`.

use std::future::pending;
use std::sync::mpsc;
use std::time::Instant;

use client_support::clients::wait_for_waiters;
use client_support::harness::Backend;
use lockwright::{Client, LockError, block_on};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use crate::{MILLI, Result, SECOND};

/// Returns the names that are held or awaited.
async fn active_names(client: &Client) -> Result<Vec<String>> {
    let names = client.inspect("*").await?.into_iter().map(|lock| lock.name);
    Ok(names.collect())
}

/// The releases continue in the background if a slow machine exceeds the exit's time limit. Without
/// them, the locks would stay for their lease of 30 s.
async fn wait_for_names(client: &Client, expected: &[&str]) -> Result {
    // In real time, because the exiting program does not share a paused clock.
    let started = Instant::now();
    loop {
        let names = active_names(client).await?;
        if names == expected {
            return Ok(());
        }
        assert!(started.elapsed() < 15 * SECOND, "{names:?}");
        spawn_blocking(|| std::thread::sleep(10 * MILLI)).await?;
    }
}

pub async fn runtime_shutdown_releases_all_but_live_guards(backend: &Backend) -> Result {
    let (url, observer) = (backend.url(), backend.client().await);
    let blocker = observer.lock("awaited").await?;
    let watcher = observer.clone();
    let survivor = spawn_blocking(move || {
        Runtime::new()?.block_on(async {
            let client = Client::connect(url).await?;
            for task in 0..40 {
                let guard = client.lock(format!("task:{task}")).await?;
                tokio::spawn(guard.run(pending::<()>()));
            }
            tokio::spawn(client.lock("awaited").lock());
            wait_for_waiters(&watcher, "awaited", 1).await;
            let survivor = client.lock("survivor").await?;
            drop(client.lock("dropped").await?);
            anyhow::Ok(survivor)
        })
    });
    let survivor = survivor.await??;
    blocker.unlock().await?;
    wait_for_names(&observer, &["survivor"]).await?;
    spawn_blocking(move || drop(survivor)).await?;
    wait_for_names(&observer, &[]).await
}

pub async fn runtime_shutdown_waits_for_blocking_work(backend: &Backend) -> Result {
    let (url, observer) = (backend.url(), backend.client().await);
    let (started, has_started) = oneshot::channel();
    let (finish, may_finish) = mpsc::channel::<()>();
    let program = spawn_blocking(move || {
        let runtime = Runtime::new()?;
        runtime.block_on(async {
            let client = Client::connect(url).await?;
            let work = move |_| _ = (started.send(()), may_finish.recv());
            let idle = client.lock("idle").await?;
            tokio::spawn(client.lock("work").await?.with_blocking(work));
            tokio::spawn(idle.run(pending::<()>()));
            anyhow::Ok(has_started.await?)
        })?;
        anyhow::Ok(runtime)
    });
    let runtime = program.await??;
    let exit = spawn_blocking(move || drop(runtime));
    wait_for_names(&observer, &["work"]).await?;
    drop(finish);
    exit.await?;
    wait_for_names(&observer, &[]).await
}

pub async fn exit_releases_cached_and_retained_locks(backend: &Backend) -> Result {
    let observer = backend.client().await;
    for is_synchronous in [false, true] {
        let url = backend.url();
        let main = async move {
            let client = Client::connect(url).keep_free().await?;
            let cache = client.cache::<u32>("prices", 100);
            for key in 0..50 {
                let load = async { Ok::<_, LockError>(key) };
                cache.get(&key.to_string(), load).await?;
            }
            client.lock("retained").await?.unlock().await?;
            // The cache outlives the program, as in a `static`.
            anyhow::Ok(cache)
        };
        let program = spawn_blocking(move || match is_synchronous {
            true => block_on(main),
            false => Runtime::new()?.block_on(main),
        });
        let _cache = program.await??;
        wait_for_names(&observer, &[]).await?;
    }
    Ok(())
}

/// The workers drop the task, the connection and the watchdog in any order.
pub async fn exit_releases_the_cache_of_a_task(backend: &Backend) -> Result {
    let observer = backend.client().await;
    for _ in 0..10 {
        let url = backend.url();
        let main = async move {
            let client = Client::connect(url).await?;
            let (guard, cache) = (client.lock("job").await?, client.cache("prices", 1));
            cache.get("tea", async { Ok::<_, LockError>(3) }).await?;
            tokio::spawn(async move {
                let _kept = (guard, cache);
                pending::<()>().await;
            });
            anyhow::Ok(())
        };
        spawn_blocking(move || Runtime::new()?.block_on(main)).await??;
        wait_for_names(&observer, &[]).await?;
    }
    Ok(())
}

pub async fn locks_outlive_the_last_synchronous_client(backend: &Backend) -> Result {
    let (url, observer) = (backend.url(), backend.client().await);
    let program = spawn_blocking(move || {
        let client = block_on(Client::connect(url))?;
        anyhow::Ok((block_on(client.lock("held"))?, client.lock("later")))
    });
    let (guard, lock) = program.await??;
    let later = lock.lock().await?;
    assert_eq!(active_names(&observer).await?, ["held", "later"]);
    guard.unlock().await?;
    Ok(later.unlock().await?)
}
