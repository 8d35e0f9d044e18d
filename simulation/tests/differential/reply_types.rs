//! The lock script must not depend on the types in which a server reports its time.

use simulation::server::Server;
use simulation::{LOCK_SCRIPT, mutate_script, seeds};

use crate::workload::{self, canonical};

/// Runs the same calls on a server that replies as Redis does, and on one that replies as Dragonfly does.
fn compare_time_replies(seed: u64, script: &str) {
    println!("LOCKWRIGHT_SEED={seed}");
    let (mut strings, mut integers) = (Server::default(), Server::default());
    integers.db.has_integer_time = true;
    for call in workload::with_plain_releases(seed) {
        let reply = call.run(&mut strings, script);
        assert_eq!(call.run(&mut integers, script), reply, "{call:?}");
        assert_eq!(
            canonical(&integers.db.published),
            canonical(&strings.db.published),
            "{call:?}"
        );
        assert_eq!(integers.db.keys, strings.db.keys, "{call:?}");
    }
}

#[test]
fn time_may_be_strings_or_integers() {
    for seed in seeds(3) {
        compare_time_replies(seed, LOCK_SCRIPT);
    }
}

#[test]
#[should_panic(expected = "attempt to get length")]
fn detects_a_script_that_needs_the_time_as_strings() {
    let script = mutate_script(
        "batch.now_us = time[1] * 1000000 + time[2]",
        "batch.now_us = tonumber(time[1] .. ('0'):rep(6 - #time[2]) .. time[2])",
    );
    compare_time_replies(0, &script);
}
