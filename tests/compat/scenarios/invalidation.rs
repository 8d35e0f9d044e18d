// Tuple keys, `invalidate_everywhere`, the write lock of a single value, and idle expiry. Included
// by `rolling_upgrade.rs`, which defines `first_build` and `second_build`.

use std::future::ready;
use std::time::Duration;

use anyhow::Result;
use support::time::{eventually, with_timeout};

struct Clients {
    first: first_build::Client,
    second: second_build::Client,
}

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let clients = Clients {
        first: first_build::Client::connect(url).namespace(namespace).await?,
        second: second_build::Client::connect(url).namespace(namespace).await?,
    };
    clients.tuple_key_names_the_same_lock(("shop", 7)).await?;
    clients.tuple_key_names_the_same_lock(("shop:eu", r"a\b", -7)).await?;
    clients.tuple_key_names_the_same_lock(("", r"\:", 'ü', ":")).await?;
    clients.invalidation_reaches_the_other_build().await?;
    clients.single_value_is_invalidated().await?;
    clients.idle_value_releases_its_lock().await
}

impl Clients {
    async fn tuple_key_names_the_same_lock<T: Copy + 'static>(&self, parts: T) -> Result<()>
    where
        first_build::TupleKey<T>: std::fmt::Display,
        second_build::TupleKey<T>: std::fmt::Display,
    {
        let reader = self.first.cache::<u8>("prices", 8).keyed();
        let writer = self.second.cache::<u8>("prices", 8).keyed();
        let key = first_build::TupleKey(parts);
        reader.get(&key, ready(anyhow::Ok(1))).await?;
        let write = writer.write(&second_build::TupleKey(parts));
        with_timeout("the write", write.lock()).await?.unlock().await?;
        let value = reader.get(&key, ready(anyhow::Ok(2))).await?;
        assert_eq!(*value, 2, "the value of {key} is stale");
        Ok(())
    }

    async fn invalidation_reaches_the_other_build(&self) -> Result<()> {
        let reader = self.first.cache::<u8>("users", 8);
        let writer = self.second.cache::<u8>("users", 8);
        reader.get("7", ready(anyhow::Ok(1))).await?;
        with_timeout("the invalidation", writer.invalidate_everywhere("7")).await?;
        let value = reader.get("7", ready(anyhow::Ok(2))).await?;
        assert_eq!(*value, 2, "the value is stale");
        Ok(())
    }

    async fn single_value_is_invalidated(&self) -> Result<()> {
        let reader = self.first.rw_lock("settings").cached::<u8>();
        let write = self.second.rw_lock("settings").cached::<u8>().write();
        reader.get(ready(anyhow::Ok(1))).await?;
        with_timeout("the write", write.lock()).await?.unlock().await?;
        let value = reader.get(ready(anyhow::Ok(2))).await?;
        assert_eq!(*value, 2, "the value is stale");
        Ok(())
    }

    /// The other build only inspects, because a waiter would make the cache release the lock anyway.
    async fn idle_value_releases_its_lock(&self) -> Result<()> {
        const LIMIT: Duration = Duration::from_millis(100);
        let reader = self.first.cache::<u8>("pages", 8).max_idle(LIMIT);
        reader.get("home", ready(anyhow::Ok(1))).await?;
        eventually("the expiry", || reader.entry_count() == 0).await;
        let released = async {
            let is_held = |lock: &second_build::LockInfo| !lock.holders.is_empty();
            while self.second.inspect("pages:home").await?.iter().any(is_held) {
                tokio::time::sleep(LIMIT).await;
            }
            anyhow::Ok(())
        };
        with_timeout("the release", released).await
    }
}
