//! The grace period of disconnected fair waiters, call by call.

use simulation::server::Server;
use simulation::{LOCK_SCRIPT, START_TIME_US};

use crate::{LOCK_KEY, MILLI, QUEUE_KEY};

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

    /// Returns the first word of the reply.
    fn call(&mut self, at_ms: i64, operation: &str, ticket: &str) -> String {
        self.0.db.now_us = START_TIME_US + at_ms * MILLI;
        let argv = [operation, ticket, "1000000000 1000000000 30000 ", "0"];
        let reply = self.0.eval(LOCK_SCRIPT, &[LOCK_KEY, QUEUE_KEY], &argv);
        reply.unwrap()[0].split(' ').next().unwrap().to_owned()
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
