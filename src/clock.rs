//! A monotonic clock that includes time spent in system suspend.
//!
//! tokio's clock stops during suspend while the server's does not, so a resumed laptop would
//! otherwise trust a lease that expired hours ago.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::Instant;

use crate::error::ConnectError;
use crate::runtime::is_thread_exiting;

pub type Clock = fn() -> Instant;

static BOOT: LazyLock<Instant> = LazyLock::new(|| Instant::now() - since_boot());

#[cfg(test)]
thread_local! {
    static SIMULATED_SUSPEND: std::cell::Cell<Duration> = const { std::cell::Cell::new(Duration::ZERO) };
}

pub fn now() -> Instant {
    let now = *BOOT + since_boot();
    #[cfg(test)]
    let now = now + SIMULATED_SUSPEND.get();
    now
}

/// Reads tokio's clock, which tests can pause. Unlike `Instant::now`, this is safe at thread exit.
pub fn tokio_now() -> Instant {
    if is_thread_exiting() {
        std::time::Instant::now().into()
    } else {
        Instant::now()
    }
}

/// Fails if a test has paused tokio's clock. A paused clock jumps ahead whenever the runtime is
/// idle, so every request to a real server would time out.
pub fn ensure_not_paused() -> Result<(), ConnectError> {
    let tokio_start = Instant::now();
    let system_start = std::time::Instant::now();
    while std::time::Instant::now() == system_start {}
    if Instant::now() > tokio_start {
        return Ok(());
    }
    Err(ConnectError::invalid(
        "cannot connect to a server while tokio's clock is paused (use memory://, or call tokio::time::resume() first)",
    ))
}

/// In a static binary, rustix cannot find the vDSO, so each cache hit would make a system call. Its
/// feature `use-libc` would avoid that, but also change every other use of rustix in the application.
#[cfg(static_linux)]
fn since_boot() -> Duration {
    let time = nix::time::ClockId::CLOCK_BOOTTIME.now();
    time.expect("CLOCK_BOOTTIME requires Linux 2.6.39").into()
}

#[cfg(any(
    all(target_os = "linux", not(static_linux)),
    target_os = "android",
    target_vendor = "apple"
))]
fn since_boot() -> Duration {
    use rustix::time::{ClockId, clock_gettime};

    #[cfg(not(target_vendor = "apple"))]
    let time = clock_gettime(ClockId::Boottime);
    // Apple's `CLOCK_MONOTONIC` counts sleep, unlike Linux's. The standard library reads
    // `CLOCK_UPTIME_RAW` there, which does not.
    #[cfg(target_vendor = "apple")]
    let time = clock_gettime(ClockId::Monotonic);
    Duration::new(
        time.tv_sec.unsigned_abs(),
        time.tv_nsec.unsigned_abs() as u32,
    )
}

/// On Windows, the standard library reads `QueryPerformanceCounter`, which counts standby and
/// hibernation. On the remaining systems, its clock may stop during suspend.
#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn since_boot() -> Duration {
    static START: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    START.elapsed()
}

#[cfg(all(test, feature = "driver"))]
mod tests {
    use support::server::Server;

    use super::*;
    use crate::Client;

    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn locks_are_lost_after_system_suspend() {
        let server = Server::start();
        let client = Client::connect(server.url()).await.unwrap();
        let guard = client.lock("a").await.unwrap();
        let read = client.rw_lock("b").read().await.unwrap();
        let lost = tokio::spawn(guard.lost());
        tokio::task::yield_now().await;
        assert!(guard.is_held() && read.is_held());

        SIMULATED_SUSPEND.set(Duration::from_secs(60 * 60));
        assert!(!guard.is_held() && !read.is_held());
        tokio::time::timeout(Duration::from_secs(5), lost)
            .await
            .expect("the holder is notified")
            .unwrap();
        assert!(guard.unlock().await.is_err());
    }

    /// Each hit reads the clock. `scripts/tools/run-targets` counts the system calls of this test.
    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn repeated_lookups_hit() {
        let server = Server::start();
        let client = Client::connect(server.url()).await.unwrap();
        let cache = client.cache::<u32>("c", 10);
        let (mut hits, mut loads) = (0, 0);
        while hits < 20_000 {
            let load = move || async move { anyhow::Ok(loads + 1) };
            let latest = *cache.get_with("a", load).await.unwrap();
            hits += u32::from(latest == loads);
            loads = latest;
            // The entry expires if the machine stalls.
            assert!(loads < 20, "{loads} loads for {hits} hits");
        }
    }
}
