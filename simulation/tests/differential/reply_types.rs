//! The lock script must not depend on the types in which a server reports its time.

use simulation::server::Server;
use simulation::{LOCK_SCRIPT, seeds};

use crate::workload::{self, canonical};

/// Runs the same calls on a server that replies as Redis does, and on one that replies as Dragonfly does.
pub fn compare_time_replies(seed: u64, script: &str) {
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
