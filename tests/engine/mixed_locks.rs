//! `Lock::all`: several locks of any kind as one.

use client_support::harness::Backend;
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use lockwright::Lock;
use tokio::time::sleep;

use crate::{MILLI, Result};

/// In virtual time, because the order is the client's own.
#[tokio::test(start_paused = true)]
async fn waiting_multi_lock_keeps_no_permit_idle() -> Result {
    let [noisy, quiet] = Backend::memory().clients().await;
    // With a limit above the pool's size, the pool is acquired first.
    for (pool, limit) in [("pool", 1), ("workers", 1), ("small", 8)] {
        let tenant = noisy.semaphore(format!("tenant:{pool}"), limit);
        let _all_but_one = try_join_all((1..limit).map(|_| tenant.lock())).await?;
        let admission = Lock::all([tenant, noisy.semaphore(pool, 4)]);
        let job = || admission.call(|_| sleep(300 * MILLI).map(anyhow::Ok));
        let jobs = try_join_all((0..24).map(|_| job()));
        let probes = async {
            for _ in 0..20 {
                sleep(310 * MILLI).await;
                quiet.semaphore(pool, 4).weight(3).timeout(MILLI).await?.unlock().await?;
            }
            anyhow::Ok(())
        };
        tokio::try_join!(jobs, probes)?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn multi_lock_does_not_starve_on_busy_semaphores() -> Result {
    let client = Backend::memory().client().await;
    let semaphores = [client.semaphore("a", 2), client.semaphore("b", 3)];
    let rivals = semaphores.iter().cycle().take(16).map(async |semaphore| {
        while semaphore.call(|_| sleep(300 * MILLI).map(anyhow::Ok)).await.is_ok() {}
    });
    tokio::select! {
        biased;
        _ = join_all(rivals) => unreachable!("the rivals never fail"),
        guard = Lock::all(semaphores.clone()).timeout(20_000 * MILLI).lock() => Ok(guard?.unlock().await?),
    }
}
