//! The size of the futures that each method can run on tokio's default stack.
//!
//! A debug build copies a future to the stack at every move. An overflow aborts the process, so each
//! case runs in a process of its own.

use std::hint::black_box;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use lockwright::{CallPath, Client, Held, Lock, LockError, Owner, block_on};
use support::time::with_timeout;
use support::worker::{self, Worker};
use tokio::runtime::Builder;
use tokio::sync::Notify;
use tokio::task::{spawn_blocking, yield_now};

use crate::{HOUR, Result};

const STACK_SIZE: usize = 2 << 20;

/// For a write or a load that is passed as a function.
const LARGE: usize = 512 << 10;
/// For a future that such a function, or any other, has captured.
const SMALL: usize = 64 << 10;
/// For every other future.
const MEDIUM: usize = 128 << 10;

type Output<T> = std::result::Result<T, LockError>;

/// Nothing awaits a refresh, so the work itself reports its end.
static FINISHED: Notify = Notify::const_new();

async fn work<const SIZE: usize>() -> Output<u8> {
    let buffer = [7; SIZE];
    yield_now().await;
    FINISHED.notify_one();
    Ok(black_box(&buffer)[0])
}

async fn load_many<K>(keys: Vec<K>) -> Output<Vec<(K, u8)>> {
    let value = work::<LARGE>().await?;
    Ok(keys.into_iter().map(|key| (key, value)).collect())
}

fn returning<F>(future: F) -> impl FnOnce(Held) -> F {
    |_| future
}

fn lock(client: &Client) -> Lock {
    client.lock("a")
}

struct Case {
    name: &'static str,
    /// Returns the output of the work.
    run: fn(Client) -> BoxFuture<'static, Result<u8>>,
}

/// Each case has a future of its own, so that no stack frame has room for the others.
macro_rules! cases {
    ($client:ident; $($name:literal => $output:expr,)*) => {
        [$(Case { name: $name, run: |$client| Box::pin(async move { Ok($output) }) }),*]
    };
}

const CASES: &[Case] = &cases! { client;
    "Lock::call_to_completion" => {
        lock(&client).call_to_completion(async |_| work::<LARGE>().await).await?
    },
    "Guard::call_to_completion" => {
        lock(&client).await?.call_to_completion(async |_| work::<LARGE>().await).await?
    },
    "Cache::get_with" => *client.cache("c", 1).get_with("k", async || work::<LARGE>().await).await?,
    "KeyedCache::get_with" => *client.cache("c", 1).keyed().get_with(&1, work::<LARGE>).await?,
    "Cached::get_with" => *client.rw_lock("c").cached().get_with(work::<LARGE>).await?,
    "Cache::get_many_with" => *client.cache("c", 1).get_many_with(["k"], load_many).await?["k"],
    "KeyedCache::get_many_with" => {
        *client.cache("c", 1).keyed::<u8>().get_many_with([1], load_many).await?[&1]
    },
    "refresh of one key" => {
        let cache = client.cache("c", 1).refresh_after(Duration::ZERO);
        for _miss_then_hit in 0..2 {
            cache.get_with("k", work::<LARGE>).await?;
            FINISHED.notified().await;
        }
        *cache.get_if_cached("k").expect("a value")
    },
    "refresh of several keys" => {
        let cache = client.cache("c", 1).refresh_after(Duration::ZERO);
        for _miss_then_hit in 0..2 {
            cache.get_many_with(["k"], load_many).await?;
            FINISHED.notified().await;
        }
        *cache.get_if_cached("k").expect("a value")
    },

    "Cache::get" => *client.cache("c", 1).get("k", work::<MEDIUM>()).await?,
    "KeyedCache::get" => *client.cache("c", 1).keyed().get(&1, work::<MEDIUM>()).await?,
    "Cached::get" => *client.rw_lock("c").cached().get(work::<MEDIUM>()).await?,
    "Lock::call" => lock(&client).call(async |_| work::<MEDIUM>().await).await?,
    "Lock::try_call" => lock(&client).try_call(|_| work::<MEDIUM>()).await?.expect("a free lock"),
    "Lock::with" => lock(&client).with(|_| work::<MEDIUM>()).await??,
    "Lock::try_with_for" => {
        lock(&client).try_with_for(HOUR, |_| work::<MEDIUM>()).await?.expect("a free lock")?
    },
    "Lock::call_once" => {
        let job = async |_| work::<MEDIUM>().await;
        lock(&client).call_once(SystemTime::now(), job).await?.expect("a new slot")
    },
    "Guard::call" => lock(&client).await?.call(async |_| work::<MEDIUM>().await).await?,
    "Guard::with" => lock(&client).await?.with(|_| work::<MEDIUM>()).await??,
    "Guard::run" => lock(&client).await?.run(work::<MEDIUM>()).await??,
    "Owner::scope" => {
        let scope = async |_| Owner::new().scope(work::<MEDIUM>()).await;
        lock(&client).call(scope).await?
    },
    "CallPath::scope" => {
        let scope = async |_| CallPath::current().scope(work::<MEDIUM>()).await;
        lock(&client).call(scope).await?
    },
    "block_on" => spawn_blocking(move || {
        lock(&client).blocking_call(|_| block_on(work::<MEDIUM>()))
    }).await??,

    "captured by Lock::call" => lock(&client).call(returning(work::<SMALL>())).await?,
    "captured by Guard::call" => lock(&client).await?.call(returning(work::<SMALL>())).await?,
    "captured by Lock::call_once" => {
        lock(&client).call_once(SystemTime::now(), returning(work::<SMALL>())).await?.expect("a new slot")
    },
    "captured by a write" => lock(&client).call_to_completion(returning(work::<SMALL>())).await?,
    "captured by a load" => {
        let load = work::<SMALL>();
        *client.cache("c", 1).keyed().get_with(&1, || load).await?
    },
};

#[test]
fn every_method_runs_a_large_future() -> Result {
    let mut runtime = Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).thread_stack_size(STACK_SIZE).enable_all().build()?;
    runtime.block_on(async {
        match worker::config() {
            Some(name) => run_case(&name).await?,
            None => assert_eq!(failing_cases().await, [""; 0]),
        }
        Ok(())
    })
}

async fn run_case(name: &str) -> Result {
    let case = CASES.iter().find(|case| case.name == name).expect("a known case");
    let client = Client::connect("memory://").await?;
    assert_eq!(tokio::spawn((case.run)(client)).await??, 7);
    worker::report("passed");
    Ok(())
}

async fn failing_cases() -> Vec<&'static str> {
    let mut failing = Vec::new();
    for Case { name, .. } in CASES {
        let mut worker = Worker::start("large_work::every_method_runs_a_large_future", name);
        let mut has_passed = false;
        while let Some(line) = with_timeout(name, worker.next_line()).await {
            has_passed |= line.contains("@passed");
        }
        failing.extend((!has_passed).then_some(*name));
    }
    failing
}
