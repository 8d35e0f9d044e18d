//! Every method that is generic over a value compiles in a `Send` future, also if the value's type
//! has a lifetime. rustc erases even `'static` there, and can then fail to prove a bound.
#![allow(dead_code, reason = "compiling is the test")]

use std::borrow::Cow;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use lockwright::{CallPath, Client, Owner, block_on};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

trait Rule: Send + Sync {}

fn assert_send(_: impl Future<Output = Result<()>> + Send) {}

macro_rules! is_send_with {
    ($name:ident, $value:ty) => {
        fn $name(client: &Client, compute: fn() -> $value) {
            async fn work() -> Result<$value> {
                pending().await
            }
            async fn load_page<K>(_keys: Vec<K>) -> Result<Vec<(K, $value)>> {
                pending().await
            }
            assert_send(async {
                let lock = client.lock("a");
                lock.call(|_| work()).await?;
                lock.try_call(|_| work()).await?;
                lock.call_once(UNIX_EPOCH, |_| work()).await?;
                lock.call_to_completion(|_| work()).await?;
                let _ = lock.with(|_| work()).await;
                let _ = lock.try_with_for(Duration::ZERO, |_| work()).await;
                lock.blocking_call(|_| block_on(work()))?;

                lock.lock().await?.call(|_| work()).await?;
                lock.lock().await?.call_to_completion(|_| work()).await?;
                let _ = lock.lock().await?.with(|_| work()).await;
                let _ = lock.lock().await?.run(work()).await;
                let _ = lock.lock().await?.with_blocking(move |_| compute()).await;

                Owner::new().scope(work()).await?;
                CallPath::current().scope(work()).await?;
                CallPath::current().sync_scope(compute);
                Ok(())
            });
            assert_send(async {
                let cache = client.cache("c", 1).max_weight(1, |_, _| 1);
                cache.get("key", work()).await?;
                let _ = cache.get_with("key", work).await;
                let _ = cache.get_many_with(["key"], load_page).await;
                let _value = cache.get_if_cached("key");
                Ok(cache.clear_everywhere().await?)
            });
            assert_send(async {
                let keyed = client.cache("c", 1).keyed::<u64>();
                keyed.get(&1, work()).await?;
                let _ = keyed.get_with(&1, work).await;
                let _ = keyed.get_many_with([1], load_page).await;
                let _value = keyed.get_if_cached(&1);
                Ok(keyed.clear_everywhere().await?)
            });
            assert_send(async {
                let cached = client.rw_lock("b").cached();
                let value = cached.get(work()).await?;
                let _ = cached.get_with(work).await;
                cached.changed(&value).await;
                Ok(())
            });
        }
    };
}

is_send_with!(shared_trait_object, Arc<dyn Rule>);
is_send_with!(boxed_trait_objects, Vec<Box<dyn Rule>>);
is_send_with!(cow, Cow<'static, str>);
is_send_with!(reference, Option<&'static str>);
