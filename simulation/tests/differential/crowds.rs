//! What a lock with hundreds of readers costs, in the hash fields and queue entries that Lua reads.

use std::ops::Range;

use simulation::server::Server;
use simulation::{LOCK_SCRIPT, START_TIME_US, mutate_script};

use crate::readers::{HASH, QUEUE};

const ENTRY: &str = "1 1000000000 600000 ";
const READ: &str = "1 1000000000 30000 ";
const WRITE: &str = "1000000000 1000000000 30000 ";
const FIRST_WRITER: Range<usize> = 9000..9001;
const SECOND_WRITER: Range<usize> = 9001..9002;

/// One lock, on which each ticket belongs to a client of its own.
struct Lock<'a> {
    script: &'a str,
    server: Server,
    fields_read: usize,
}

/// The numbers are whole milliseconds, as from a coarse clock.
fn ticket(client: usize) -> String {
    format!("c{client}:{}", START_TIME_US + 1000 * client as i64)
}

impl<'a> Lock<'a> {
    fn new(script: &'a str) -> Self {
        let mut server = Server::default();
        server.db.now_us = START_TIME_US;
        Self {
            script,
            server,
            fields_read: 0,
        }
    }

    /// Returns a lock whose readers have outlasted their first leases.
    fn old(script: &'a str, readers: usize) -> Self {
        let mut lock = Self::new(script);
        lock.each("try", 0..readers, ENTRY, "granted");
        lock.age(0..readers);
        lock
    }

    /// Lets more than a lease pass, in which only `readers` renew.
    fn age(&mut self, readers: Range<usize>) {
        for _ in 0..2 {
            self.advance(310_000);
            self.each("renew", readers.clone(), ENTRY, "granted");
        }
    }

    fn advance(&mut self, ms: usize) {
        self.server.db.now_us += 1000 * ms as i64;
    }

    /// Sends a call for each client.
    #[track_caller]
    fn each(&mut self, operation: &str, clients: Range<usize>, terms: &str, expected: &str) {
        for client in clients {
            self.batch(operation, client..client + 1, terms, expected);
        }
    }

    /// Sends one call for all clients.
    #[track_caller]
    fn batch(&mut self, operation: &str, clients: Range<usize>, terms: &str, expected: &str) {
        let channels = clients.clone().map(|client| format!("ns:wake:c{client}"));
        self.server.db.subscriptions.extend(channels);
        let keys = [HASH, QUEUE].repeat(clients.len());
        let mut argv = [operation, &ticket(clients.start), terms, "0"].map(str::to_owned).to_vec();
        argv.extend(clients.skip(1).map(ticket));
        let (fields, waiters) = (self.len(HASH), self.len(QUEUE));
        for reply in self.server.eval(self.script, &keys, &argv).unwrap() {
            assert!(reply.starts_with(expected), "{argv:?}: {reply}");
        }
        for command in &self.server.db.commands {
            self.fields_read += match &*command[0] {
                "HGETALL" => fields,
                "HMGET" => command.len() - 2,
                "LRANGE" => waiters,
                "LINDEX" => 1,
                _ => 0,
            };
        }
    }

    fn len(&self, key: &str) -> usize {
        self.server.db.keys.get(key).map_or(0, |it| it.fields.len() + it.items.len())
    }

    /// Returns whether the last call sent `event` to exactly these clients.
    fn has_sent(&self, event: &str, mut clients: Range<usize>) -> bool {
        let payloads = self.server.db.published.iter().map(|it| &it.payload);
        let sent: Vec<_> = payloads.filter(|it| it.starts_with(event)).collect();
        sent.len() == clients.len()
            && clients.all(|client| sent.iter().any(|it| it.contains(&ticket(client))))
    }
}

/// A process that starts or closes meets every key of a cache in the same state, at the same time.
fn check_cost_of_old_locks(script: &str) {
    const READERS: usize = 300;
    let mut lock = Lock::old(script, READERS);
    let old = lock.server.db.keys.clone();
    for (operation, clients, expected) in [
        ("try", READERS..2 * READERS, "granted"),
        ("acquire", 0..READERS, "granted"),
        ("renew", 0..READERS, "granted"),
        ("release", 0..READERS, "done"),
        ("end", 0..READERS, "done"),
    ] {
        lock.fields_read = 0;
        for client in clients {
            lock.server.db.keys.clone_from(&old);
            lock.each(operation, client..client + 1, ENTRY, expected);
        }
        let mean = lock.fields_read / READERS;
        assert!(mean <= 10, "{operation} reads {mean} fields per request");
    }
}

#[test]
fn readers_of_an_old_lock_do_not_read_each_other() {
    check_cost_of_old_locks(LOCK_SCRIPT);
}

#[test]
#[should_panic(expected = "fields per request")]
fn detects_readers_that_always_scan_an_old_lock() {
    let sampled = "(is_overdue and is_sampled(request.ticket, holds))";
    check_cost_of_old_locks(&mutate_script(sampled, "is_overdue"));
}

/// Runs `scenario` with 30 and 300 readers.
fn check_linear(script: &str, scenario: fn(&mut Lock, usize)) {
    let [few, many] = [30, 300].map(|readers| {
        let mut lock = Lock::new(script);
        scenario(&mut lock, readers);
        lock.fields_read / readers
    });
    println!("{few} and {many} fields per reader");
    assert!(
        many <= few + few / 4,
        "{few} fields per reader grow to {many}"
    );
}

/// Two writers wait for caches, a quarter of which have crashed, while further lookups queue.
fn write_beside_dead_readers(lock: &mut Lock, readers: usize) {
    let (dead, live) = (0..readers / 4, readers / 4..readers);
    let [early, late, impatient] = [1, 2, 3].map(|it| it * readers..(it + 1) * readers);
    lock.each("try", 0..readers, ENTRY, "granted");
    lock.age(0..readers);
    lock.each("acquire", FIRST_WRITER, WRITE, "queued 0");
    lock.each("release", live, ENTRY, "done");
    lock.each("try", early.clone(), ENTRY, "busy");
    for _ in 0..3 {
        lock.each("acquire", FIRST_WRITER, WRITE, "queued 0");
        lock.each("acquire", early.clone(), READ, "queued");
        lock.each("acquire", SECOND_WRITER, WRITE, "queued");
        lock.each("acquire", late.clone(), READ, "queued");
        lock.advance(200);
    }
    lock.each("acquire", impatient.clone(), READ, "queued");
    lock.each("free", impatient, READ, "gone");

    // The first writer steps aside, and the readers before the second confirm their handoffs.
    lock.each("free", FIRST_WRITER, WRITE, "done");
    lock.each("acquire", early.clone(), READ, "granted");
    lock.each("acquire", late, READ, "queued");
    // Both writers revoke the same holds.
    lock.each("end", dead.clone(), "", "done");
    lock.batch("end", dead, "", "gone");
    lock.each("free", early, READ, "done");
    assert!(lock.has_sent("granted", SECOND_WRITER));
}

#[test]
fn write_beside_dead_readers_is_linear() {
    check_linear(LOCK_SCRIPT, write_beside_dead_readers);
}

#[test]
#[should_panic(expected = "fields per reader")]
fn detects_readers_that_scan_before_they_queue() {
    let script = mutate_script("wait_behind(lock, request, summary, head) or nil", "nil");
    check_linear(&script, write_beside_dead_readers);
}

#[test]
fn write_is_linear_while_holds_expire_one_by_one() {
    check_linear(LOCK_SCRIPT, |lock, readers| {
        for client in 0..readers {
            lock.each("try", client..client + 1, READ, "granted");
            lock.advance(1);
        }
        lock.advance(29_999 - readers);
        lock.each("acquire", FIRST_WRITER, WRITE, "queued 0");
        lock.each("acquire", readers..2 * readers, READ, "queued");
        for client in readers..2 * readers {
            lock.advance(1);
            lock.each("acquire", client..client + 1, READ, "queued");
        }
        lock.each("acquire", FIRST_WRITER, WRITE, "granted");
    });
}

#[test]
fn write_after_a_crashed_writer_is_linear() {
    check_linear(LOCK_SCRIPT, |lock, readers| {
        lock.each("try", 0..1, READ, "granted");
        lock.each("acquire", FIRST_WRITER, WRITE, "queued 0");
        lock.server.db.subscriptions.clear();
        lock.each("acquire", 1..readers, READ, "queued");
        lock.each("acquire", SECOND_WRITER, WRITE, "queued");
        lock.each("free", 0..1, READ, "done");
        lock.each("try", readers..2 * readers, ENTRY, "busy");
        lock.each("free", 1..readers, READ, "done");
        assert!(lock.has_sent("granted", SECOND_WRITER));
    });
}

/// Caches do not renew their entries after a reconnect, so they depend on the repeated message.
pub fn check_writer_among_old_readers(writer_script: &str) {
    let mut lock = Lock::old(LOCK_SCRIPT, 60);
    lock.age(30..60);
    lock.each("try", 60..62, ENTRY, "granted");
    for _ in 0..5 {
        lock.script = writer_script;
        lock.each("acquire", FIRST_WRITER, WRITE, "queued 0");
        assert!(lock.has_sent("wanted", 30..62));
        lock.script = LOCK_SCRIPT;
        lock.each("acquire", 70..80, READ, "queued");
        lock.advance(1500);
    }
    lock.each("release", 30..62, ENTRY, "done");
    assert!(lock.has_sent("granted", FIRST_WRITER));
}

#[test]
fn writer_asks_every_live_holder_at_each_recheck() {
    check_writer_among_old_readers(LOCK_SCRIPT);
}

#[test]
fn last_live_reader_hands_off_past_expired_holds() {
    for operation in ["release", "end"] {
        let mut lock = Lock::old(LOCK_SCRIPT, 1);
        lock.each("try", 1..100, READ, "granted");
        lock.advance(29_999);
        lock.each("acquire", FIRST_WRITER, WRITE, "queued 0");
        lock.advance(1);
        lock.each(operation, 0..1, ENTRY, "done");
        assert!(lock.has_sent("granted", FIRST_WRITER), "{operation}");
    }
}

#[test]
fn releases_without_memory_do_not_delay_the_handoff() {
    let mut lock = Lock::old(LOCK_SCRIPT, 30);
    lock.each("acquire", FIRST_WRITER, WRITE, "queued 0");
    lock.server.db.allocations_left = Some(0);
    lock.each("release", 1..30, ENTRY, "done");
    lock.server.db.allocations_left = None;
    lock.each("release", 0..1, ENTRY, "done");
    assert!(lock.has_sent("granted", FIRST_WRITER));
}

#[test]
fn expired_holds_do_not_pile_up_without_writers() {
    const LIVE: usize = 50;
    let mut lock = Lock::new(LOCK_SCRIPT);
    for client in 0..40 * LIVE {
        lock.each("try", client..client + 1, READ, "granted");
        lock.advance(30_000 / LIVE);
        assert!(lock.len(HASH) < 3 * LIVE, "after {client} crashes");
    }
}

#[test]
fn limit_on_an_old_lock_counts_only_live_holders() {
    let script = mutate_script("MAX_HOLDERS = 10000", "MAX_HOLDERS = 100");
    let mut lock = Lock::old(&script, 98);
    lock.age(0..90);
    lock.each("try", 100..110, ENTRY, "granted");
    lock.each("try", 110..111, ENTRY, "full 100");
}
