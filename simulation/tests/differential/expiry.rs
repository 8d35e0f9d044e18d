//! The hash of a lock expires about a minute after its last hold, even if that had a long lease.

use simulation::server::Server;
use simulation::{LOCK_SCRIPT, START_TIME_US, seeds};

use crate::workload::{self, Call};

const LONG_READ: &str = "1 1000000000 600000 ";
const WRITE: &str = "1000000000 1000000000 30000 ";

#[derive(Default)]
struct Lock(Server);

impl Lock {
    /// Returns the seconds for which the hash then remains.
    fn call(&mut self, operation: &str, number: usize, terms: &str) -> i64 {
        let call = Call {
            now_us: START_TIME_US,
            is_full: false,
            absent: None,
            keys: vec!["ns:{a}".to_owned(), "ns:{a}:queue".to_owned()],
            argv: [operation, &format!("a:{number}"), terms, "0"].map(str::to_owned).into(),
        };
        call.run(&mut self.0, LOCK_SCRIPT);
        (self.0.db.keys["ns:{a}"].expires_at_ms.unwrap() - START_TIME_US / 1000) / 1000
    }

    fn with_readers(count: usize) -> Self {
        let mut lock = Self::default();
        for number in 0..count {
            assert_eq!(lock.call("acquire", number, LONG_READ), 660);
        }
        lock
    }
}

#[test]
fn last_long_hold_takes_its_expiry_along() {
    for operation in ["release", "end"] {
        for readers in [1, 3, 30] {
            let mut lock = Lock::with_readers(readers);
            for number in 1..readers {
                assert_eq!(lock.call(operation, number, LONG_READ), 660);
            }
            assert_eq!(
                lock.call(operation, 0, LONG_READ),
                60,
                "{operation} {readers}"
            );
        }
    }
}

#[test]
fn handoff_from_long_holds_shortens_the_expiry() {
    for readers in [1, 3, 30] {
        let mut lock = Lock::with_readers(readers);
        lock.call("acquire", readers, WRITE);
        for number in 1..readers {
            assert_eq!(lock.call("release", number, LONG_READ), 660);
        }
        assert_eq!(lock.call("release", 0, LONG_READ), 65, "{readers}");
    }
}

#[test]
fn resized_semaphore_keeps_its_size() {
    for size in ["0", "2", "3"] {
        let mut lock = Lock::default();
        lock.call("acquire", 0, "1 3 600000 ");
        let remaining = lock.call("resize", 1, &format!("{size} 3 0 "));
        assert_eq!(lock.call("release", 0, "1 3 600000 "), remaining);
    }
}

#[test]
fn hash_outlives_its_holds_and_its_queue() {
    for seed in seeds(3) {
        println!("LOCKWRIGHT_SEED={seed}");
        let mut server = Server::default();
        for call in workload::with_plain_releases(seed) {
            call.run(&mut server, LOCK_SCRIPT);
            let [hash, queue] = [0, 1].map(|it| server.db.keys.get(&call.keys[it]));
            let holds = hash.iter().flat_map(|hash| &hash.fields);
            let ends = holds.filter_map(|(_, value)| value.split_once(' ')?.0.parse().ok());
            let last = ends.max().max(queue.and_then(|queue| queue.expires_at_ms));
            assert!(hash.and_then(|hash| hash.expires_at_ms) >= last, "{call:?}");
        }
    }
}
