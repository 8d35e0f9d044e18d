//! Versions 1 and 2 of the lock script must be interchangeable, because old and new clients share
//! locks during an upgrade.

use simulation::server::Server;
use simulation::{LOCK_SCRIPT, seeds};

use crate::workload::{self, Coverage, canonical};

const LOCK_SCRIPT_V1: &str = include_str!("../../../lua/lock.v1.lua");

/// Adds the one rule that only version 2 has: a request that is blocked by nothing but the queue
/// starts the head's liveness lease. Version 1 starts it on a recheck.
pub fn v1_with_early_liveness_lease() -> String {
    const ANCHOR: &str = "if operation == 'try' then return 'busy' end";
    const RULE: &str = "
        if first and not lock.is_head_watched and not lock.holds[first.ticket] and admits(me) then
          redis.call('HDEL', key, first.ticket)
          hold({ ticket = first.ticket, permits = 0, limit = ALL, owner = '' }, CLAIM)
          if first.ticket ~= my_ticket then tell('wanted', first.ticket, key) end
          lock.is_head_watched = true
        end
    ";
    assert_eq!(LOCK_SCRIPT_V1.matches(ANCHOR).count(), 1);
    LOCK_SCRIPT_V1.replace(ANCHOR, &[RULE, ANCHOR].concat())
}

#[test]
fn replies_messages_and_state_are_identical() {
    let reference = v1_with_early_liveness_lease();
    let mut coverage = Coverage::default();
    for seed in seeds(20) {
        println!("LOCKWRIGHT_SEED={seed}");
        let mut v1 = Server::default();
        let mut v2 = Server::default();
        for call in workload::generate(seed) {
            let reply = call.run(&mut v2, LOCK_SCRIPT);
            assert_eq!(call.run(&mut v1, &reference), reply, "{call:?}");
            workload::share_contended_flag(&mut v1.db.published);
            assert_eq!(
                canonical(&v1.db.published),
                canonical(&v2.db.published),
                "{call:?}"
            );
            assert_eq!(v1.db.keys, v2.db.keys, "{call:?}");
            coverage.record(&reply, &v2);
        }
    }
    coverage.assert_complete();
}

#[test]
fn readers_granted_together_are_not_contended() {
    const WRITE: &str = "1000000000 1000000000 8000 ";
    const READ: &str = "1 1000000000 8000 ";
    for (script, expected) in [(LOCK_SCRIPT_V1, ["1", "0"]), (LOCK_SCRIPT, ["0", "0"])] {
        let mut server = Server::default();
        server.db.subscriptions.insert("wake:a".to_owned());
        for argv in [
            ["acquire", "a:1", WRITE, "0"],
            ["acquire", "a:2", READ, "0"],
            ["acquire", "a:3", READ, "0"],
            ["release", "a:1", WRITE, "0"],
        ] {
            server.eval(script, &["{K}", "{K}:queue"], &argv).unwrap();
        }
        let flags: Vec<_> = server
            .db
            .published
            .iter()
            .filter_map(|message| message.payload.split(' ').nth(4))
            .collect();
        assert_eq!(flags, expected);
    }
}
