//! A discrete-event simulation of the lock protocol: model clients and the real script, under faults.
//!
//! A seed selects a `scenario` and determines a whole `history`, which the `checker` observes. The
//! tests in `mutations` verify the checker by introducing one bug at a time.

mod checker;
mod client;
mod epochs;
mod grace;
mod history;
mod mutations;
mod scenario;

use std::sync::{Mutex, OnceLock};
use std::thread;

use simulation::{LOCK_SCRIPT, seeds};

use client::ClientBug;
use history::History;

/// An instant or a duration in virtual time.
type Micros = i64;
const MILLI: Micros = 1000;
const SECOND: Micros = 1000 * MILLI;

const LOCK_KEY: &str = "{K}";
const QUEUE_KEY: &str = "{K}:queue";

#[test]
fn invariants_hold_under_faults() {
    let seeds = seeds(500);
    if seeds.end - seeds.start == 1 {
        return History::new(LOCK_SCRIPT, None, seeds.start).traced().run().unwrap();
    }
    println!("seeds {seeds:?}");
    if let Some(violation) = find_violation(LOCK_SCRIPT, None, seeds) {
        panic!("{violation}");
    }
}

/// In this history, two clock steps expire the hash while the lock is held.
#[test]
fn tokens_rise_after_the_hash_expires() {
    assert_eq!(
        History::new(LOCK_SCRIPT, None, 428_454_576_957).run(),
        Ok(())
    );
}

/// Runs histories on all cores, and returns the first violation with its seed.
fn find_violation(
    script: &str,
    bug: Option<ClientBug>,
    seeds: impl Iterator<Item = u64> + Send,
) -> Option<String> {
    let seeds = Mutex::new(seeds);
    let next_seed = || seeds.lock().unwrap().next();
    let found = OnceLock::new();
    let search = || {
        while found.get().is_none()
            && let Some(seed) = next_seed()
        {
            let result = std::panic::catch_unwind(|| History::new(script, bug, seed).run())
                .unwrap_or_else(|_| panic!("the history panicked (LOCKWRIGHT_SEED={seed})"));
            if let Err(violation) = result {
                let _ = found.set(format!("{violation} (LOCKWRIGHT_SEED={seed})"));
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, Into::into) {
            scope.spawn(search);
        }
    });
    found.into_inner()
}
