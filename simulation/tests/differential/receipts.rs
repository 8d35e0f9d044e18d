//! `finish` is `free` with a receipt, which exists only for a ticket that had its hold.

use simulation::server::{OutOfMemory, Server};
use simulation::{LOCK_SCRIPT, START_TIME_US, seeds};

use crate::workload::{self, canonical};

const RECEIPT: &str = "{k}:done:a";
/// The leading zero of a short lease is no part of the receipt's lifetime.
const TERMS: &str = "1000000000 1000000000 08000 ";

/// Checks that the locks and messages are as if the script had got `free` for each `finish`.
fn compare_with_free(seed: u64) {
    println!("LOCKWRIGHT_SEED={seed}");
    let (mut server, mut reference) = (Server::default(), Server::default());
    let mut receipts = 0;
    for (call, plain) in
        workload::with_receipts(seed).iter().zip(workload::with_plain_releases(seed))
    {
        let (reply, plain_reply) = (
            call.run(&mut server, LOCK_SCRIPT),
            plain.run(&mut reference, LOCK_SCRIPT),
        );
        let mut locks = server.db.keys.clone();
        locks.retain(|key, _| !key.contains(":done:"));
        assert_eq!(locks, reference.db.keys, "{call:?}");
        let messages = canonical(&server.db.published);
        assert_eq!(messages, canonical(&reference.db.published), "{call:?}");
        if call.argv[0] == "finish" {
            let has_receipt =
                stored_number(&server, &call.keys[2]) == call.argv[1].split(':').nth(1);
            assert_eq!(reply == ["done"], has_receipt, "{call:?}");
            receipts += usize::from(has_receipt);
        } else {
            assert_eq!(reply, plain_reply, "{call:?}");
        }
        assert!(server.db.all_keys_expire());
    }
    assert!(receipts > 0);
}

fn stored_number<'a>(server: &'a Server, key: &str) -> Option<&'a str> {
    Some(&server.db.keys.get(key)?.fields[0].1)
}

fn send(server: &mut Server, operation: &str, ticket: &str) -> Result<String, OutOfMemory> {
    let keys = ["{k}", "{k}:queue", RECEIPT];
    let keys = &keys[..if operation == "finish" { 3 } else { 2 }];
    Ok(server.eval(LOCK_SCRIPT, keys, &[operation, ticket, TERMS, "0"])?.concat())
}

/// Returns two servers on which `a:1` holds the lock. The second also has a waiter.
fn held_locks() -> [Server; 2] {
    [&["a:1"][..], &["a:1", "b:1"]].map(|tickets| {
        let mut server = Server::default();
        server.db.now_us = START_TIME_US;
        server.db.subscriptions.insert("wake:b".to_owned());
        for ticket in tickets {
            send(&mut server, "acquire", ticket).unwrap();
        }
        server
    })
}

#[test]
fn finish_changes_a_lock_as_free_does() {
    for seed in seeds(3) {
        compare_with_free(seed);
    }
}

#[test]
fn repeated_finish_has_the_same_reply_for_one_lease() {
    for mut server in held_locks() {
        for (elapsed_ms, reply) in [(0, "done"), (7999, "done"), (8000, "gone")] {
            server.db.now_us = START_TIME_US + elapsed_ms * 1000;
            assert_eq!(send(&mut server, "finish", "a:1").unwrap(), reply);
        }
    }
}

#[test]
fn ticket_without_a_hold_leaves_an_earlier_receipt_alone() {
    for mut server in held_locks() {
        send(&mut server, "finish", "a:1").unwrap();
        assert_eq!(send(&mut server, "finish", "a:2").unwrap(), "gone");
        assert_eq!(stored_number(&server, RECEIPT), Some("1"));
    }
}

/// A replica that has missed the grant still has the ticket's liveness lease.
#[test]
fn liveness_lease_gets_no_receipt() {
    for mut server in held_locks() {
        for (_, value) in &mut server.db.keys.get_mut("{k}").unwrap().fields {
            *value = value.replace(" 1000000000 ", " 0 ");
        }
        assert_eq!(send(&mut server, "finish", "a:1").unwrap(), "gone");
        assert_eq!(stored_number(&server, RECEIPT), None);
    }
}

#[test]
fn finish_works_at_maxmemory() {
    for mut server in held_locks() {
        server.db.is_full = true;
        assert_eq!(send(&mut server, "finish", "a:1").unwrap(), "done");
        assert_eq!(stored_number(&server, RECEIPT), Some("1"));
    }
}

#[test]
fn refused_receipt_leaves_the_hold_for_a_renewal() {
    for mut server in held_locks() {
        server.db.allocations_left = Some(0);
        assert_eq!(send(&mut server, "finish", "a:1"), Err(OutOfMemory));
        server.db.allocations_left = None;
        assert!(send(&mut server, "renew", "a:1").unwrap().starts_with("granted"));
    }
}
