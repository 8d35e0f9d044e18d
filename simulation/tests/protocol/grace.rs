//! The grace period of absent fair waiters, and their return, call by call.

use simulation::server::Server;
use simulation::{LOCK_SCRIPT, START_TIME_US};

use crate::{LOCK_KEY, MILLI, QUEUE_KEY};

const EXCLUSIVE: &str = "1000000000 1000000000 30000 ";
/// The terms of a reader, and of a job in a pool.
const SHARED: [&str; 2] = ["1 1000000000 30000 ", "1 3 30000 "];

/// A lock that `holder:1` holds.
struct Queue(Server);

impl Queue {
    fn new(waiters: &[&str], connected: &[&str]) -> Self {
        let mut queue = Self(Server::default());
        for ticket in ["holder:1"].iter().chain(waiters) {
            queue.call(0, "acquire", ticket);
        }
        connected.iter().for_each(|client| queue.connect(client));
        queue
    }

    fn connect(&mut self, client: &str) {
        self.0.db.subscriptions.insert(format!("wake:{client}"));
    }

    fn call(&mut self, at_ms: i64, operation: &str, ticket: &str) -> String {
        self.call_with(at_ms, operation, ticket, EXCLUSIVE)
    }

    /// Returns the first word of the reply.
    fn call_with(&mut self, at_ms: i64, operation: &str, ticket: &str, terms: &str) -> String {
        self.0.db.now_us = START_TIME_US + at_ms * MILLI;
        let argv = [operation, ticket, terms, "0"];
        let reply = self.0.eval(LOCK_SCRIPT, &[LOCK_KEY, QUEUE_KEY], &argv);
        reply.unwrap()[0].split(' ').next().unwrap().to_owned()
    }

    fn waiters(&self) -> Vec<&str> {
        let entries = self.0.db.keys.get(QUEUE_KEY).into_iter().flat_map(|it| &it.items);
        entries.filter_map(|entry| entry.split(' ').next()).collect()
    }

    #[track_caller]
    fn assert_sent(&self, prefix: &str) {
        let messages = &self.0.db.published;
        let is_sent = messages.iter().any(|it| it.payload.starts_with(prefix));
        assert!(is_sent, "{prefix:?} is not among {messages:?}");
    }
}

#[test]
fn crashed_waiters_between_live_ones_cost_one_period() {
    let waiters = ["x:01", "a:01", "y:01", "x:02", "a:02", "z:01", "a:03"];
    let mut queue = Queue::new(&waiters, &["a"]);
    queue.call(100, "release", "holder:1");
    queue.assert_sent("stalled a:01 2000 ");
    assert_eq!(queue.call(1000, "try", "b:1"), "busy");
    assert_eq!(queue.call(2099, "acquire", "a:01"), "queued");
    queue.assert_sent("stalled a:01 1 ");
    assert_eq!(queue.call(2100, "acquire", "a:01"), "granted");
    for (holder, next) in [("a:01", "a:02"), ("a:02", "a:03")] {
        queue.call(2100, "release", holder);
        queue.assert_sent(&format!("granted {next} "));
    }
}

#[test]
fn other_waiters_are_skipped_at_once() {
    let mut queue = Queue::new(&["x:1", "y:10", "a:01"], &["a"]);
    queue.call(100, "release", "holder:1");
    queue.assert_sent("granted a:01 ");
}

#[test]
fn reconnected_client_gets_a_new_period_for_its_next_disconnect() {
    let mut queue = Queue::new(&["a:01", "b:01"], &[]);
    queue.call(100, "release", "holder:1");
    assert_eq!(queue.call(300, "acquire", "b:01"), "queued");
    // Its request suffices, as at maxmemory, where it cannot subscribe.
    assert_eq!(queue.call(400, "acquire", "a:01"), "granted");
    queue.call(2500, "release", "a:01");
    assert_eq!(queue.call(4400, "try", "c:1"), "busy");
    assert_eq!(queue.call(4400, "acquire", "b:01"), "granted");
}

#[test]
fn stall_begins_at_maxmemory() {
    let mut queue = Queue::new(&["x:01", "a:01"], &["a"]);
    queue.0.db.is_full = true;
    assert_eq!(queue.call(100, "release", "holder:1"), "done");
    assert_eq!(queue.call(2100, "acquire", "a:01"), "granted");
}

#[test]
fn one_period_serves_any_number_of_disconnected_clients() {
    let waiters = Vec::from_iter((0..200).map(|client| format!("x{client}:01")));
    let mut queue = Queue::new(&Vec::from_iter(waiters.iter().map(String::as_str)), &[]);
    queue.call(100, "release", "holder:1");
    // The other field is the token.
    assert_eq!(queue.0.db.keys[LOCK_KEY].fields.len(), 2);
    assert_eq!(queue.call(2100, "try", "b:1"), "granted");
}

/// Thousands of clients need longer than a period to reconnect. Their return would overload the server.
#[test]
fn period_that_ends_while_the_lock_is_held_evicts_only_its_client() {
    let mut queue = Queue::new(&["x:01", "y:02", "z:03", "a:04"], &["a"]);
    for at_ms in [1000, 6000, 8000] {
        queue.call(at_ms, "rejoin", "a:04");
    }
    assert_eq!(queue.waiters(), ["y:02", "z:03", "a:04"]);
    queue.call(9000, "release", "holder:1");
    assert_eq!(queue.call(11_000, "rejoin", "a:04"), "granted");
}

#[test]
fn liveness_lease_of_an_evicted_head_does_not_evict_its_client_again() {
    let mut queue = Queue::new(&["a:01", "b:02", "b:03", "a:04"], &["b"]);
    queue.call(1000, "rejoin", "a:01");
    queue.call(1500, "release", "holder:1");
    assert_eq!(queue.call(3500, "rejoin", "b:02"), "granted");
    queue.connect("a");
    // The lease expires between the two returns.
    assert_eq!(queue.call(5999, "rejoin", "a:04"), "rejoined");
    assert_eq!(queue.call(6000, "rejoin", "a:01"), "rejoined");
    assert_eq!(queue.waiters(), ["a:01", "b:03", "a:04"]);
}

#[test]
fn head_outlasts_its_liveness_lease_by_a_grace_period() {
    for (returns_at, expected) in [(10_999, "granted"), (11_000, "rejoined")] {
        let mut queue = Queue::new(&["a:01", "b:02"], &["a", "b"]);
        queue.call(1000, "rejoin", "a:01");
        queue.call(9000, "release", "holder:1");
        queue.assert_sent("stalled b:02 2000 ");
        queue.call(returns_at, "rejoin", "b:02");
        assert_eq!(queue.call(returns_at, "rejoin", "a:01"), expected);
    }
}

/// Otherwise a client that keeps locking would keep its own unpolled waiter at the head.
#[test]
fn only_the_head_ends_its_grace_period() {
    for operation in ["try", "acquire", "release", "end"] {
        let mut queue = Queue::new(&["a:01", "b:02"], &["a", "b"]);
        queue.call(1000, "rejoin", "b:02");
        for at_ms in [6000, 7000, 8000] {
            queue.call(at_ms, operation, "a:3");
        }
        assert_eq!(queue.waiters()[0], "b:02", "{operation}");
    }
}

/// The head was cancelled during an outage, or an old snapshot has restored a finished job.
#[test]
fn head_that_leaves_ends_its_grace_period() {
    for operation in ["release", "free", "finish", "end"] {
        let mut queue = Queue::new(&["a:01", "a:02", "b:03"], &["a", "b"]);
        queue.call(1000, "rejoin", "a:01");
        queue.call(9000, "rejoin", "b:03");
        queue.assert_sent("stalled b:03 2000 ");
        queue.call(10_000, "rejoin", "a:02");
        queue.call(10_000, operation, "a:01");
        queue.call(11_000, "rejoin", "b:03");
        assert_eq!(queue.waiters(), ["a:02", "b:03"], "{operation}");
    }
}

#[test]
fn head_that_leaves_a_stalled_queue_passes_its_turn_on() {
    for is_full in [false, true] {
        for (connected, expected) in [("a", "granted a:02 "), ("b", "stalled b:03 2000 ")] {
            let mut queue = Queue::new(&["a:01", "a:02", "b:03"], &[]);
            queue.call(100, "release", "holder:1");
            queue.connect(connected);
            queue.0.db.is_full = is_full;
            queue.call(1000, "free", "a:01");
            queue.assert_sent(expected);
        }
    }
}

#[test]
fn only_waiter_needs_no_second_period_after_a_late_return() {
    let mut queue = Queue::new(&["a:01"], &[]);
    queue.call(100, "release", "holder:1");
    assert_eq!(queue.call(9000, "rejoin", "a:01"), "granted");
}

#[test]
fn first_to_return_waits_one_period_for_the_others() {
    let mut queue = Queue(Server::default());
    ["a", "b", "c"].iter().for_each(|client| queue.connect(client));
    assert_eq!(queue.call(0, "rejoin", "c:03"), "rejoined");
    queue.assert_sent("stalled c:03 2000 ");
    assert_eq!(queue.call(500, "acquire", "c:04"), "queued");
    assert_eq!(queue.call(1000, "rejoin_wait", "a:01"), "rejoined");
    assert_eq!(queue.call(1999, "rejoin", "b:02"), "rejoined");
    assert_eq!(queue.waiters(), ["a:01", "b:02", "c:03", "c:04"]);
    assert_eq!(queue.call(2000, "rejoin", "c:03"), "queued");
    queue.assert_sent("granted a:01 ");
}

#[test]
fn returning_shared_waiter_does_not_pause_the_others() {
    for terms in SHARED {
        let mut queue = Queue(Server::default());
        assert_eq!(queue.call_with(0, "acquire", "b:02", terms), "granted");
        queue.connect("a");
        assert_eq!(queue.call_with(100, "rejoin", "a:01", terms), "rejoined");
        queue.assert_sent("granted a:01 ");
        assert_eq!(queue.call_with(100, "try", "b:03", terms), "granted");
    }
}

#[test]
fn shared_waiter_that_returns_to_a_held_lock_gets_the_next_handoff() {
    for terms in SHARED {
        let mut queue = Queue::new(&[], &["a"]);
        assert_eq!(queue.call_with(100, "rejoin", "a:01", terms), "rejoined");
        queue.call(200, "release", "holder:1");
        queue.assert_sent("granted a:01 ");
    }
}

#[test]
fn returning_shared_waiter_waits_for_the_others_if_the_hash_was_lost() {
    for terms in SHARED {
        let mut queue = Queue(Server::default());
        assert_eq!(queue.call_with(0, "rejoin", "b:02", terms), "rejoined");
        queue.assert_sent("stalled b:02 2000 ");
        assert_eq!(queue.call_with(1999, "rejoin", "a:01", terms), "rejoined");
        assert_eq!(queue.waiters(), ["a:01", "b:02"]);
        assert_eq!(queue.call_with(2000, "acquire", "a:01", terms), "granted");
    }
}

#[test]
fn returning_waiters_keep_their_order_among_entries_that_are_out_of_order() {
    let mut queue = Queue::new(&["old:020", "old:060", "old:000", "old:040"], &[]);
    for ticket in ["a:050", "a:010", "a:070", "a:030"] {
        queue.call(0, "rejoin", ticket);
    }
    let returned = queue.waiters().into_iter().filter(|it| it.starts_with("a:"));
    assert_eq!(
        Vec::from_iter(returned),
        ["a:010", "a:030", "a:050", "a:070"]
    );
}

#[test]
fn long_queue_is_restored_in_order_without_reading_all_of_it() {
    let sorted = Vec::from_iter((1000..1500).map(|number| format!("a:0{number}")));
    let (mut queue, mut tickets) = (Queue::new(&[], &[]), sorted.clone());
    fastrand::Rng::with_seed(0).shuffle(&mut tickets);
    for (length, ticket) in tickets.iter().enumerate() {
        queue.call(0, "rejoin", ticket);
        let (read, limit) = (queue.0.db.fields_read, if length > 64 { 30 } else { 100 });
        assert!(read < limit, "{read} fields for {length} waiters");
    }
    assert_eq!(queue.waiters(), sorted);
}

#[test]
fn relaxed_head_that_may_rejoin_has_the_long_liveness_lease() {
    let mut queue = Queue::new(&["a:01", "b:02"], &["a", "b"]);
    queue.call(0, "rejoin_wait", "a:01");
    queue.call(13_999, "release", "holder:1");
    queue.assert_sent("granted a:01 ");
}

#[test]
fn waiter_that_returns_to_a_free_lock_waits_for_its_older_siblings() {
    let mut queue = Queue::new(&["x:09"], &["a"]);
    queue.call(100, "release", "holder:1");
    assert_eq!(queue.call(200, "rejoin", "a:02"), "rejoined");
    assert_eq!(queue.call(200, "rejoin", "a:01"), "rejoined");
    assert_eq!(queue.call(2200, "acquire", "a:01"), "granted");
}

#[test]
fn revoking_a_fair_head_notifies_the_holders() {
    let mut queue = Queue::new(&["a:01", "a:02", "a:03"], &["a"]);
    queue.call(100, "end", "a:01");
    queue.assert_sent("wanted holder:1 ");
}
