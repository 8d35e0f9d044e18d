//! What re-entry costs in tasks, stack and future size.

use lockwright::Lock;
use tokio::runtime::Handle;
use tokio::task::yield_now;

use crate::{HOUR, Result, clients};

#[tokio::test(start_paused = true)]
async fn reentries_with_max_hold_share_one_timer() -> Result {
    let [client] = clients().await;
    let lock = client.lock("a").max_hold(HOUR);
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let work = async |_| {
        let before = tasks();
        for _ in 0..1000 {
            lock.with(async |_| ()).await?;
        }
        assert!(tasks() <= before);
        Ok(())
    };
    lock.call(work).await
}

#[tokio::test(start_paused = true)]
async fn guard_can_outlive_any_number_of_callers() -> Result {
    let [client] = clients().await;
    let lock = client.lock("a");
    let mut guard = lock.lock().await?;
    for _ in 0..50_000 {
        guard = guard.with(|_| lock.lock()).await??;
    }
    drop(guard);
    assert!(lock.try_lock().await?.is_some());
    Ok(())
}

#[tokio::test]
async fn nesting_adds_a_constant_to_the_future_size() {
    fn locked<F: Future>(lock: &Lock, work: F) -> impl Future + use<F> {
        lock.with(|_| work)
    }
    let [client] = clients().await;
    let lock = &client.lock("a");
    let work = || async {
        let buffer = [0u8; 4096];
        yield_now().await;
        std::hint::black_box(&buffer);
    };
    let one = size_of_val(&locked(lock, work()));
    let two = size_of_val(&locked(lock, locked(lock, work())));
    let three = size_of_val(&locked(lock, locked(lock, locked(lock, work()))));
    let largest_step = (two - one).max(three - two);
    assert!(largest_step < 2048, "{one}, {two}, {three}");
}
