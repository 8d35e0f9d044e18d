//! A runtime for tests that span a long virtual time.

use tokio::runtime::Builder;

/// Like `#[tokio::test(start_paused = true)]`, but without the I/O driver.
///
/// Tokio polls that driver before each jump of the clock. Under Wine, each poll is a round trip to
/// another process, so a test with many timers would take minutes.
pub fn in_virtual_time<F: Future>(test: F) -> F::Output {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("build a runtime").block_on(test)
}
