//! Every method that takes work compiles in a spawned task, with each usual kind of error. rustc can
//! fail to prove a future `Send` for reasons that no signature shows.
#![allow(dead_code, reason = "compiling is the test")]

use std::time::{Duration, UNIX_EPOCH};

use lockwright::{CallPath, Client, LockError, Owner};

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct AppError(#[from] LockError);

macro_rules! spawns_with {
    ($name:ident, $error:ty) => {
        fn $name(client: Client) {
            async fn work() -> Result<u32, $error> {
                Ok(1)
            }
            async fn load_page(_keys: Vec<String>) -> Result<Vec<(String, u32)>, $error> {
                Ok(Vec::new())
            }
            tokio::spawn(async move {
                let lock = client.lock("a");
                lock.call(|_| work()).await?;
                lock.try_call(|_| work()).await?;
                lock.call_once(UNIX_EPOCH, |_| work()).await?;
                lock.call_to_completion(|_| work()).await?;
                let _ = lock.with(|_| work()).await;
                let _ = lock.try_with_for(Duration::ZERO, |_| work()).await;

                lock.lock().await?.call(|_| work()).await?;
                let _ = lock.lock().await?.with(|_| work()).await;
                let _ = lock.lock().await?.run(work()).await;
                let _ = lock.lock().await?.with_blocking(|_| Ok::<_, $error>(1)).await;

                let (cache, cached) = (client.cache("c", 1), client.rw_lock("b").cached());
                cache.get("key", work()).await?;
                cached.get(work()).await?;
                let _ = cache.get_with("key", work).await;
                let _ = cached.get_with(work).await;
                let _ = cache.get_many_with(["key"], load_page).await;

                Owner::new().scope(work()).await?;
                CallPath::current().scope(work()).await
            });
        }
    };
}

spawns_with!(with_anyhow, anyhow::Error);
spawns_with!(with_thiserror, AppError);
spawns_with!(with_a_box, Box<dyn std::error::Error + Send + Sync>);
