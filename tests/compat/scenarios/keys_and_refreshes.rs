// Caches with typed keys, and values that are reloaded in the background. Included by
// `rolling_upgrade.rs`, which defines `first_build` and `second_build`.

use std::future::ready;
use std::time::Duration;

use anyhow::Result;
use support::time::{eventually, with_timeout};
use tokio::sync::oneshot;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

struct Clients {
    first: first_build::Client,
    second: second_build::Client,
}

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    // Redisson's format has no caches.
    if url.starts_with("redisson") {
        return Ok(());
    }
    let clients = Clients {
        first: first_build::Client::connect(url).namespace(namespace).await?,
        second: second_build::Client::connect(url).namespace(namespace).await?,
    };
    clients.typed_keys_name_the_same_locks().await?;
    clients.refreshed_value_is_invalidated().await?;
    clients.write_prevails_over_a_refresh().await
}

impl Clients {
    async fn typed_keys_name_the_same_locks(&self) -> Result<()> {
        let reader = self.first.cache::<u8>("users", 8).keyed::<i64>().max_weight(100, |_, _| 10);
        let writer = self.second.cache::<u8>("users", 8);
        let typed = writer.clone().keyed::<i64>();
        let writes = [
            (7, writer.write("7")),
            (7, typed.write(&7)),
            (-7, typed.write(&-7)),
            (i64::MAX, typed.write_all([8, i64::MAX])),
        ];
        for (key, write) in writes {
            reader.get(&key, ready(anyhow::Ok(1))).await?;
            with_timeout("the write", write.lock()).await?.unlock().await?;
            let value = reader.get(&key, ready(anyhow::Ok(2))).await?;
            assert_eq!(*value, 2, "the value of {key} is stale");
        }
        Ok(())
    }

    async fn refreshed_value_is_invalidated(&self) -> Result<()> {
        let reader = self.first.cache::<u8>("rates", 8).refresh_after(Duration::ZERO);
        let get = |loaded| reader.get_with("eur", move || ready(anyhow::Ok(loaded)));
        get(1).await?;
        let refreshed = async {
            while *get(2).await? != 2 {
                sleep(POLL_INTERVAL).await;
            }
            anyhow::Ok(())
        };
        with_timeout("the refresh", refreshed).await?;

        let write = self.second.cache::<u8>("rates", 8).write("eur");
        with_timeout("the write", write.lock()).await?.unlock().await?;
        assert_eq!(*get(3).await?, 3, "the value is stale");
        Ok(())
    }

    async fn write_prevails_over_a_refresh(&self) -> Result<()> {
        let reader = self.first.cache::<u8>("fees", 8).refresh_after(Duration::ZERO);
        let finish = with_timeout("the refresh", start_refresh(&reader)).await?;
        let write = tokio::spawn(self.second.cache::<u8>("fees", 8).write("card").lock());
        eventually("the invalidation", || {
            reader.get_if_cached("card").is_none()
        })
        .await;
        // On a slow machine, the writer may have cancelled the refresh by now.
        let _ = finish.send(2);
        with_timeout("the write", write).await??.unlock().await?;
        let value = reader.get("card", ready(anyhow::Ok(3))).await?;
        assert_eq!(*value, 3, "the value is stale");
        Ok(())
    }
}

/// Repeats a hit until its load runs. The sender then makes that load return.
async fn start_refresh(cache: &first_build::Cache<u8>) -> Result<oneshot::Sender<u8>> {
    loop {
        cache.get("card", ready(anyhow::Ok(1))).await?;
        let ((start, started), (finish, finished)) = (oneshot::channel(), oneshot::channel());
        let refresh = async move {
            let _ = start.send(());
            finished.await
        };
        cache.get_with("card", || refresh).await?;
        if started.await.is_ok() {
            return Ok(finish);
        }
        sleep(POLL_INTERVAL).await;
    }
}
