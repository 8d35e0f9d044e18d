//! An open epoch must change no reply and no message, whether or not the client pins its keys.

use std::collections::BTreeMap;

use fastrand::Rng;
use simulation::database::{Database, Entry};
use simulation::server::Server;
use simulation::{EPOCH_SCRIPT, LOCK_SCRIPT, START_TIME_US, SWEEP_SCRIPT, seeds};

use crate::batches::combine;
use crate::workload::{self, Call, canonical};

const EPOCH_KEY: &str = "epoch";

/// Returns every kind of request, alone or in small batches.
fn calls(seed: u64) -> Vec<Call> {
    let mut rng = Rng::with_seed(seed);
    let mut requests = workload::with_receipts(seed);
    workload::add_transfers_and_resizes(seed, &mut requests);
    let joins = |a: &Call, b: &Call| a.argv[0] != "all" && b.argv[0] != "all" && rng.u8(..3) == 0;
    requests.chunk_by(joins).map(combine).collect()
}

/// Returns a server with an open epoch, and the argument that describes it.
fn open_epoch(flags: &str) -> (Server, String) {
    let (mut server, mut began) = (Server::default(), String::new());
    for seconds_ago in [5, 0] {
        server.db.now_us = START_TIME_US - seconds_ago * 1_000_000;
        let reply = server.eval(EPOCH_SCRIPT, &[EPOCH_KEY], &["full", "", "", "", "all", ""]);
        began = reply.unwrap().remove(1);
    }
    (server, format!("{flags} {began} {EPOCH_KEY}"))
}

fn has_live_hold(hash: &Entry, now_us: i64) -> bool {
    hash.fields.iter().any(|(_, value)| match Vec::from_iter(value.split(' '))[..] {
        [expiry, share, _, ..] => {
            !share.starts_with('0') && expiry.parse::<i64>().unwrap() > now_us / 1000
        }
        _ => false,
    })
}

fn hashes(db: &Database) -> impl Iterator<Item = (&String, &Entry)> {
    db.keys.iter().filter(|(key, _)| key.ends_with('}'))
}

fn compare(server: &mut Server, reference: &mut Server, call: &Call, argument: &str) {
    let mut with_epoch = call.clone();
    with_epoch.argv.push(argument.to_owned());
    let reply = with_epoch.run(server, LOCK_SCRIPT);
    assert_eq!(reply, call.run(reference, LOCK_SCRIPT), "{call:?}");
    let messages = canonical(&server.db.published);
    assert_eq!(messages, canonical(&reference.db.published), "{call:?}");
}

#[test]
fn open_epoch_changes_nothing() {
    for seed in seeds(2) {
        println!("LOCKWRIGHT_SEED={seed}");
        let ((mut server, argument), (mut reference, _)) = (open_epoch("--"), open_epoch("--"));
        for call in calls(seed) {
            compare(&mut server, &mut reference, &call, &argument);
            assert_eq!(server.db.keys, reference.db.keys, "{call:?}");
        }
    }
}

/// After a flush, a reader's reclaim restores the hash, but not the queue.
#[test]
fn waiter_without_an_entry_checks_the_epoch() {
    let (mut server, argument) = open_epoch("--");
    let read = |server: &mut Server, operation, ticket| {
        let argv = [operation, ticket, "1 1000000000 30000 ", "0", &argument];
        server.eval(LOCK_SCRIPT, &["{a}", "{a}:queue"], &argv).unwrap().remove(0)
    };
    assert!(read(&mut server, "acquire", "holder:1").starts_with("granted"));
    server.db.keys.remove(EPOCH_KEY);
    assert_eq!(read(&mut server, "rejoin", "waiter:2"), "closed");
}

#[test]
fn pinning_changes_only_expiries() {
    for seed in seeds(3) {
        println!("LOCKWRIGHT_SEED={seed}");
        let ((mut server, argument), (mut reference, _)) = (open_epoch("p-"), open_epoch("--"));
        // The hashes that the reference has let expire. Only the sweep ends them here.
        let mut abandoned = BTreeMap::new();
        for (number, mut call) in calls(seed).into_iter().enumerate() {
            // At maxmemory, a pinning client's first write admits one more name.
            call.is_full = false;
            for (key, hash) in hashes(&reference.db) {
                if hash.expires_at_ms.is_some_and(|it| it <= call.now_us / 1000) {
                    let hash = server.db.keys.remove(key);
                    abandoned.extend(hash.map(|it| (format!("{number}{key}"), it)));
                } else if let Some(own) = server.db.keys.get_mut(key) {
                    // The two expiries of a free hash differ, and both are harmless.
                    own.expires_at_ms = own.expires_at_ms.and(hash.expires_at_ms);
                }
            }
            compare(&mut server, &mut reference, &call, &argument);
            for (key, hash) in hashes(&server.db) {
                let is_pinned = hash.expires_at_ms.is_none();
                assert!(
                    is_pinned || !has_live_hold(hash, call.now_us),
                    "{key} after {call:?}"
                );
            }
        }
        server.db.keys.extend(abandoned);
        server.db.now_us += 3_600_000_000;
        let keys = Vec::from_iter(server.db.keys.keys().cloned());
        server.eval(SWEEP_SCRIPT, &keys, &["expire"]).unwrap();
        // A semaphore's size is meant to stay.
        let has_size = |hash: &Entry| hash.fields.iter().any(|(name, _)| name == "size:0");
        let mut keys = server.db.keys.iter();
        let leaked = keys.find(|(_, entry)| entry.expires_at_ms.is_none() && !has_size(entry));
        assert!(leaked.is_none(), "{leaked:?}");
    }
}
