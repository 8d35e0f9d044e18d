//! `Connect::carry` copies task-local values into the library's tasks.

use std::io;
use std::sync::Arc;

use lockwright::sql::Adapter;
use lockwright::{Cache, Client, Config, LockError};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use crate::{Result, SECOND};

tokio::task_local! {
    static TENANT: u32;
    static USER: Arc<str>;
    static TRANSACTION: ();
}

async fn connect() -> Result<Client> {
    Ok(Client::connect("memory://").carry(&TENANT).carry(&USER).await?)
}

async fn tenant() -> std::result::Result<Option<u32>, LockError> {
    sleep(SECOND).await;
    Ok(TENANT.try_get().ok())
}

/// Returns the tenant that each way to run work in a task has seen.
async fn seen_by_tasks(client: &Client) -> Result<[Option<u32>; 6]> {
    let (cache, lock): (Cache<_>, _) = (client.cache("c", 8), client.lock("a"));
    let load_all = async |keys: Vec<String>| anyhow::Ok([(keys[0].clone(), tenant().await?)]);
    let (sender, mut runs) = unbounded_channel();
    let runner = client.lock("job").spawn_loop(SECOND, move |_| {
        let sender = sender.clone();
        async move { anyhow::Ok(sender.send(tenant().await?).is_err()) }
    })?;
    let by_runner = runs.recv().await.flatten();
    runner.stop().await;
    let by_thread = lock.lock().await?.with_blocking(|_| TENANT.try_get().ok()).await;
    Ok([
        *cache.get_with("one", tenant).await?,
        *cache.get_many_with(["many"], load_all).await?["many"],
        *client.rw_lock("single").cached().get_with(tenant).await?,
        lock.call_to_completion(|_| tenant()).await?,
        by_thread.map_err(LockError::from)?,
        by_runner,
    ])
}

#[tokio::test(start_paused = true)]
async fn each_task_has_the_value_of_its_own_caller() -> Result {
    let client = connect().await?;
    for id in [1, 2] {
        assert_eq!(
            TENANT.scope(id, seen_by_tasks(&client)).await?,
            [Some(id); 6]
        );
    }
    assert_eq!(seen_by_tasks(&client).await?, [None; 6]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lazy_client_of_a_config_carries_too() -> Result {
    let config: Config = serde_json::from_str(r#"{"url": "memory://"}"#)?;
    let client = config.connect().carry(&TENANT).lazy()?;
    assert_eq!(TENANT.scope(1, seen_by_tasks(&client)).await?, [Some(1); 6]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn refresh_has_the_value_of_the_hit_that_starts_it() -> Result {
    let cache = connect().await?.cache("c", 8).refresh_after(SECOND);
    for id in [1, 2] {
        assert_eq!(
            *TENANT.scope(id, cache.get_with("a", tenant)).await?,
            Some(1)
        );
        sleep(2 * SECOND).await;
    }
    assert_eq!(cache.get_if_cached("a").as_deref(), Some(&Some(2)));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn only_the_named_values_are_carried() -> Result {
    let write = connect().await?.lock("a").call_to_completion(async |_| {
        anyhow::Ok((TENANT.get(), USER.get(), TRANSACTION.try_get().is_ok()))
    });
    let seen = TENANT.scope(1, USER.scope("ann".into(), TRANSACTION.scope((), write))).await?;
    assert_eq!(seen, (1, "ann".into(), false));
    Ok(())
}

/// Reports each call, with the tenant that it has at its end.
#[derive(Clone)]
struct Pool(UnboundedSender<(&'static str, Option<u32>)>);

impl Pool {
    async fn report(&self, call: &'static str) -> io::Result<()> {
        self.0.send((call, tenant().await?)).map_err(io::Error::other)
    }
}

impl Adapter for Pool {
    type Transaction = Self;
    type Error = io::Error;

    async fn begin(&self) -> io::Result<Self> {
        self.report("begin").await.map(|()| self.clone())
    }

    async fn query(_: &mut Self, _: String, _: Vec<String>) -> io::Result<Vec<String>> {
        unreachable!("the caller has hung up")
    }

    async fn commit(_: Self) -> io::Result<()> {
        unreachable!("the caller has hung up")
    }

    async fn rollback(pool: Self) -> io::Result<()> {
        pool.report("rollback").await
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_keeps_the_value_after_a_hang_up() -> Result {
    let (sender, mut calls) = unbounded_channel();
    let write = connect().await?.lock("a").transaction(&Pool(sender), async |_| anyhow::Ok(()));
    assert!(TENANT.scope(1, timeout(SECOND / 2, write)).await.is_err());
    assert_eq!(calls.recv().await, Some(("begin", Some(1))));
    assert_eq!(calls.recv().await, Some(("rollback", Some(1))));
    Ok(())
}
