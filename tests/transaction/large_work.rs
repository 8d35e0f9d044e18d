//! Work whose future takes a quarter of the stack. An overflow aborts the process.

use std::hint::black_box;

use anyhow::Result;
use tokio::task::yield_now;

use crate::fixture::World;

async fn large_work() -> Result<u8> {
    let buffer = [1; 512 << 10];
    yield_now().await;
    Ok(black_box(&buffer)[0])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs PostgreSQL and Redis"]
async fn work_of_512_kib_fits_the_stack_of_a_worker() -> Result<()> {
    let world = World::new().await?;
    let (lock, pool) = (world.a.client.lock("a"), world.a.fenced());
    let write = lock.transaction(&pool, async |_| large_work().await);
    assert_eq!(tokio::spawn(write).await??, 1);
    let write = lock.await?.transaction(&pool, async |_| large_work().await);
    assert_eq!(tokio::spawn(write).await??, 1);
    Ok(())
}
