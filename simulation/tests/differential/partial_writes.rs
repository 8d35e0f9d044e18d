//! A server does not undo a script that fails halfway, so no prefix of its writes may lose a hold or
//! a position in the queue.

use std::collections::BTreeSet;

use simulation::database::Database;
use simulation::server::Server;
use simulation::{LOCK_SCRIPT, seeds};

use crate::workload::{self, Call};

fn calls(seed: u64, script: &str) -> Vec<Call> {
    println!("LOCKWRIGHT_SEED={seed}");
    let mut calls = workload::with_receipts(seed);
    workload::add_transfers_and_resizes(seed, &mut calls);
    for call in &mut calls {
        call.is_full = false;
        if matches!(&*call.argv[0], "free" | "finish") && script != LOCK_SCRIPT {
            call.argv[0] = "release".to_owned();
            call.keys.truncate(2);
        }
    }
    calls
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
pub fn refuse_each_allocation(seed: u64, script: &str) {
    let (mut server, mut failing) = (Server::default(), Server::default());
    for call in calls(seed, script) {
        let mut start = server.db.keys.clone();
        start.retain(|key, _| call.keys.contains(key));
        let mut before = Tickets::of(&call, &server.db);
        // These end the caller's hold. If its ticket is also queued, it can receive a new one.
        if matches!(&*call.argv[0], "release" | "free" | "finish" | "end") {
            before.holding.remove(&call.argv[1]);
        }
        let reply = call.run(&mut server, script);
        let after = Tickets::of(&call, &server.db);
        let is_move = matches!(&*call.argv[0], "keep" | "transfer") && reply != ["gone"];

        let allocates = |command: &&Vec<String>| matches!(&*command[0], "HSET" | "RPUSH");
        for allowed in 0..server.db.commands.iter().filter(allocates).count() {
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
}

/// Only a new waiter may need a queue that the call has emptied. By then, the handoff is complete.
pub fn check_emptied_keys(seed: u64, script: &str) {
    let mut server = Server::default();
    for call in calls(seed, script) {
        call.run(&mut server, script);
        for command in &server.db.commands_on_emptied_keys {
            assert_eq!(command[0], "RPUSH", "an emptied key is used: {call:?}");
            let mut later = server.db.commands.iter().skip_while(|it| *it != command).skip(1);
            let is_grant = |it: &Vec<String>| it[0] == "HSET" || it[2].starts_with("granted");
            assert!(!later.any(is_grant), "{:?}", server.db.commands);
        }
    }
}

#[test]
fn refused_allocation_loses_no_hold_or_position() {
    for seed in seeds(3) {
        refuse_each_allocation(seed, LOCK_SCRIPT);
    }
}

#[test]
fn slot_migration_interrupts_no_handoff() {
    for seed in seeds(3) {
        check_emptied_keys(seed, LOCK_SCRIPT);
    }
}
