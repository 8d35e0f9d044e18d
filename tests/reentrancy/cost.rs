//! What re-entry costs in tasks, stack and future size.

use std::hint::black_box;
use std::time::Duration;

use futures_util::future::BoxFuture;
use lockwright::{Lock, LockError};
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
        black_box(&buffer);
    };
    let one = size_of_val(&locked(lock, work()));
    let two = size_of_val(&locked(lock, locked(lock, work())));
    let three = size_of_val(&locked(lock, locked(lock, locked(lock, work()))));
    let largest_step = (two - one).max(three - two);
    assert!(largest_step < 2048, "{one}, {two}, {three}");
}

/// A caller's stack frame has room for several copies of each future that it awaits.
#[tokio::test]
async fn future_of_a_call_is_a_few_words() {
    let [client] = clients().await;
    let (lock, buffer) = (client.lock("a"), [0u8; 4096]);
    let work = move |_| async move { Ok::<_, LockError>(black_box(&buffer).len()) };
    let sizes = [
        size_of_val(&lock.call(work)),
        size_of_val(&lock.try_call(work)),
        size_of_val(&lock.with(work)),
        size_of_val(&lock.try_with_for(Duration::ZERO, work)),
    ];
    let limit = 4 * size_of::<usize>();
    assert!(sizes.iter().all(|size| *size <= limit), "{sizes:?}");
}

/// The work is much larger than any compiler's frames, so a single copy of it would show.
#[tokio::test]
async fn size_of_the_work_adds_no_stack_to_a_level() -> Result {
    const WORK_SIZE: usize = 16 * 1024;
    const LEVELS: usize = 4;

    #[inline(never)]
    fn stack_address() -> usize {
        let local = 0u8;
        black_box(&raw const local).addr()
    }

    /// Returns an address in the innermost frame.
    #[inline(never)]
    fn descend(lock: Lock, depth: usize) -> BoxFuture<'static, Result<usize>> {
        let buffer = [0u8; WORK_SIZE];
        Box::pin(lock.clone().call(move |_| async move {
            let address = match depth {
                0 => stack_address(),
                _ => descend(lock, depth - 1).await?,
            };
            black_box(&buffer);
            Ok(address)
        }))
    }

    let [client] = clients().await;
    let shallow = descend(client.lock("a"), 0).await?;
    let deep = descend(client.lock("a"), LEVELS).await?;
    let per_level = shallow.abs_diff(deep) / LEVELS;
    assert!(per_level < WORK_SIZE, "{per_level} bytes per level");
    Ok(())
}
