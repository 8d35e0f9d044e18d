//! A server does not undo a script that fails halfway, so no prefix of its writes may lose a hold or
//! a position in the queue.

use std::collections::BTreeSet;

use simulation::database::{Database, allocates};
use simulation::server::Server;
use simulation::{LOCK_SCRIPT, mutate_script, seeds};

use crate::coverage::Coverage;
use crate::fairness::Fairness;
use crate::workload::{self, Call};

fn calls(seed: u64, fairness: Fairness) -> Vec<Call> {
    let mut calls = workload::with_receipts(seed);
    workload::add_transfers_and_resizes(seed, &mut calls);
    for call in &mut calls {
        call.is_full = false;
    }
    fairness.apply(seed, calls)
}

/// The tickets of a call's first lock.
struct Tickets {
    /// Includes a stored size.
    holding: BTreeSet<String>,
    holding_or_queued: BTreeSet<String>,
}

impl Tickets {
    fn of(call: &Call, db: &Database) -> Self {
        let [hash, queue] =
            [0, 1].map(|it| db.keys.get(&call.keys[it]).cloned().unwrap_or_default());
        let is_live = |(field, value): &(String, String)| match value.split_once(' ') {
            Some((expiry, rest)) if !rest.starts_with("0 ") || field == "size:0" => {
                expiry.parse::<i64>().unwrap() > call.now_us / 1000
            }
            _ => false,
        };
        let holding = BTreeSet::from_iter(hash.fields.into_iter().filter(is_live).map(|it| it.0));
        let queued = queue.items.iter().map(|entry| entry.split(' ').next().unwrap().to_owned());
        Self {
            holding_or_queued: queued.chain(holding.clone()).collect(),
            holding,
        }
    }
}

/// Runs each call with memory for none of its allocations, for one, and so on.
fn refuse_each_allocation(seed: u64, script: &str, fairness: Fairness) {
    let (mut server, mut failing) = (Server::default(), Server::default());
    let mut coverage = Coverage::default();
    for call in calls(seed, fairness) {
        let mut start = server.db.keys.clone();
        start.retain(|key, _| call.keys.contains(key));
        let mut before = Tickets::of(&call, &server.db);
        // These end the caller's hold. If its ticket is also queued, it can receive a new one.
        if matches!(&*call.argv[0], "release" | "free" | "finish" | "end") {
            before.holding.remove(&call.argv[1]);
        }
        let reply = call.run(&mut server, script);
        coverage.record(&reply, &server);
        let after = Tickets::of(&call, &server.db);
        let is_move = matches!(&*call.argv[0], "keep" | "transfer") && reply != ["gone"];

        let allocations = server.db.commands.iter().filter(|it| allocates(&it[0])).count();
        for allowed in 0..allocations {
            (failing.db.keys, failing.db.allocations_left) = (start.clone(), Some(allowed));
            call.run(&mut failing, script);
            let left = Tickets::of(&call, &failing.db);
            for ticket in before.holding.intersection(&after.holding) {
                assert!(left.holding.contains(ticket), "{ticket} is lost: {call:?}");
            }
            for ticket in before.holding_or_queued.intersection(&after.holding_or_queued) {
                // The caller may have been evicted, and have started over in the same call.
                let is_left = left.holding_or_queued.contains(ticket) || *ticket == call.argv[1];
                assert!(is_left, "the position of {ticket} is lost: {call:?}");
            }
            if is_move && allowed == 0 {
                assert_eq!(left.holding, before.holding, "a hold is lost: {call:?}");
            }
        }
    }
    coverage.assert_matches(fairness);
}

/// Only a new waiter may need a queue that the call has emptied. By then, the handoff is complete,
/// except that a returning waiter, which is now alone, may still receive a lease of its own.
fn check_emptied_keys(seed: u64, script: &str, fairness: Fairness) {
    let mut server = Server::default();
    let mut coverage = Coverage::default();
    for call in calls(seed, fairness) {
        coverage.record(&call.run(&mut server, script), &server);
        for command in &server.db.commands_on_emptied_keys {
            assert_eq!(command[0], "RPUSH", "an emptied key is used: {call:?}");
            let mut later = server.db.commands.iter().skip_while(|it| *it != command).skip(1);
            let is_grant = |it: &Vec<String>| {
                it[0] == "HSET" || it.get(2).is_some_and(|it| it.starts_with("granted"))
            };
            let is_own_return = |it: &Vec<String>| {
                let mut words = it.iter().flat_map(|argument| argument.split(' ').take(2));
                call.argv[0].starts_with("rejoin") && words.any(|word| word == call.argv[1])
            };
            let is_interrupted = later.any(|it| is_grant(it) && !is_own_return(it));
            assert!(!is_interrupted, "{:?}", server.db.commands);
        }
    }
    coverage.assert_matches(fairness);
}

#[test]
fn refused_allocation_loses_no_hold_or_position() {
    for seed in seeds(3) {
        for fairness in Fairness::ALL {
            refuse_each_allocation(seed, LOCK_SCRIPT, fairness);
        }
    }
}

#[test]
fn slot_migration_interrupts_no_handoff() {
    for seed in seeds(3) {
        for fairness in Fairness::ALL {
            check_emptied_keys(seed, LOCK_SCRIPT, fairness);
        }
    }
}

#[test]
#[should_panic(expected = "is lost")]
fn detects_a_transfer_that_removes_before_it_adds() {
    let script = mutate_script(
        "forget(state, source.ticket) --",
        "forget(state, source.ticket) delete_field(lock, source.ticket) --",
    );
    refuse_each_allocation(0, &script, Fairness::None);
}

#[test]
#[should_panic(expected = "an emptied key")]
fn detects_a_read_of_the_queue_after_its_last_handoff() {
    let script = mutate_script("lock.is_drained = not head", "lock.is_drained = false");
    check_emptied_keys(0, &script, Fairness::None);
}
