//! The depth of recursion that the guide to reentrancy states, and its two remedies.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockwright::{CallPath, Client, Lock};
use tokio::runtime::Builder;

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

fn assert_reaches(depth: u32, stack_size: usize, levels_per_task: u32) -> Result {
    let mut runtime = Builder::new_multi_thread();
    runtime.worker_threads(1).thread_stack_size(stack_size).enable_all();
    runtime.build()?.block_on(async {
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
