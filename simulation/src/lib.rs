#![doc = include_str!("../README.md")]

use std::ops::Range;

pub mod database;
#[path = "../../src/backend/redis/lock_script.rs"]
pub mod lock_script;
pub mod server;

pub use lock_script::LOCK_SCRIPT;

pub const EPOCH_SCRIPT: &str = include_str!("../../lua/epoch.v1.lua");
pub const SWEEP_SCRIPT: &str = include_str!("../../lua/sweep.v1.lua");

/// The permit limit of every lock that is not a semaphore.
pub const ALL_PERMITS: i64 = 1_000_000_000;
/// The server time at which a history starts, in microseconds since the Unix epoch.
pub const START_TIME_US: i64 = 1_800_000_000_000_000;

/// Returns the seeds to run. By default they are fixed, so that a result depends only on the code.
///
/// `LOCKWRIGHT_SEED` selects a single seed. `LOCKWRIGHT_HISTORIES` selects that many, from a random
/// start or from `LOCKWRIGHT_SEED`.
pub fn seeds(default_count: u64) -> Range<u64> {
    match (
        env_number("LOCKWRIGHT_SEED"),
        env_number("LOCKWRIGHT_HISTORIES"),
    ) {
        (None, None) => 0..default_count,
        (Some(seed), None) => seed..seed + 1,
        (first, Some(count)) => {
            let first = first.unwrap_or_else(|| fastrand::u64(..1 << 40));
            first..first + count
        }
    }
}

fn env_number(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(
        value
            .parse()
            .unwrap_or_else(|_| panic!("{name} must be an integer, got {value:?}")),
    )
}

/// Returns the lock script with a deliberate bug. Panics unless `original` occurs exactly once.
#[track_caller]
pub fn mutate_script(original: &str, replacement: &str) -> String {
    mutate(LOCK_SCRIPT, original, replacement)
}

/// Like [`mutate_script`], for any script.
#[track_caller]
pub fn mutate(script: &str, original: &str, replacement: &str) -> String {
    let count = script.matches(original).count();
    assert_eq!(count, 1, "{original:?} must occur once in the script");
    script.replace(original, replacement)
}
