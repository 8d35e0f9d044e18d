//! The depth of recursion that the guide to reentrancy states, and its two remedies.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockwright::{CallPath, Client, Lock};
use tokio::runtime::{Builder, Runtime};

use crate::Result;

const MIB: usize = 1 << 20;

fn descend(lock: Lock, depth: u32, levels_per_task: u32) -> BoxFuture<'static, Result<u32>> {
    let call = lock.clone().call(async move |_| {
        let Some(below) = depth.checked_sub(1) else {
            return Ok(0);
        };
        let rest = descend(lock, below, levels_per_task);
        Ok(1 + match depth % levels_per_task {
            0 => tokio::spawn(CallPath::current().scope(rest)).await??,
            _ => rest.await?,
        })
    });
    call.boxed()
}

fn runtime(stack_size: usize) -> Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    Ok(builder.worker_threads(1).thread_stack_size(stack_size).enable_all().build()?)
}

fn assert_reaches(depth: u32, stack_size: usize, levels_per_task: u32) -> Result {
    runtime(stack_size)?.block_on(async {
        let lock = Client::connect("memory://").await?.lock("ledger");
        assert_eq!(
            tokio::spawn(descend(lock, depth, levels_per_task)).await??,
            depth
        );
        Ok(())
    })
}

/// This leaves a margin for other compilers, because an overflow would abort all tests.
#[test]
fn default_stack_has_room_for_600_levels() -> Result {
    assert_reaches(600, 2 * MIB, u32::MAX)
}

#[test]
fn larger_stack_has_room_for_more() -> Result {
    assert_reaches(8 * 600, 16 * MIB, u32::MAX)
}

#[test]
fn task_for_every_hundred_levels_lifts_the_limit() -> Result {
    assert_reaches(3000, 2 * MIB, 100)
}

/// The stack has room for one copy of this future, but not for two.
#[test]
fn default_stack_has_room_for_large_work() -> Result {
    async fn fill() -> Result<u8> {
        let buffer = [1; MIB];
        tokio::task::yield_now().await;
        Ok(std::hint::black_box(&buffer)[0])
    }
    runtime(2 * MIB)?.block_on(async {
        let lock = Client::connect("memory://").await?.lock("ledger");
        assert_eq!(
            tokio::spawn(async move { lock.call(|_| fill()).await }).await??,
            1
        );
        Ok(())
    })
}
