//! Versions 1 and 3 of the lock script must be interchangeable, because old and new clients share
//! locks during an upgrade.

use simulation::server::Server;
use simulation::{LOCK_SCRIPT, seeds};

use crate::workload::{self, Coverage, canonical};

const LOCK_SCRIPT_V1: &str = include_str!("../../../lua/lock.v1.lua");

/// Returns version 1 with the two rules that later versions have added.
pub fn v1_with_current_rules() -> String {
    with_exclusive_reentry(&with_early_liveness_lease(LOCK_SCRIPT_V1))
}

fn replace_once(script: &str, anchor: &str, replacement: &str) -> String {
    assert_eq!(script.matches(anchor).count(), 1, "{anchor}");
    script.replace(anchor, replacement)
}

/// An owner with an exclusive hold re-enters beside any holds. Version 1 needs it to own them all.
fn with_exclusive_reentry(script: &str) -> String {
    const COUNT: &str = "lock.holds[ask.ticket], lock.since[ask.ticket] = ends, since";
    const RECORD: &str = " if ask.permits == ALL then lock.writers[owner] = true end";
    let script = replace_once(script, "owners = {}", "owners = {}, writers = {}");
    let script = replace_once(&script, COUNT, &[COUNT, RECORD].concat());
    let rule = "return fits or lock.writers[owner_of(ask)] or";
    replace_once(&script, "return fits or", rule)
}

/// A request that is blocked by nothing but the queue starts the head's liveness lease. Version 1
/// starts it on a recheck.
fn with_early_liveness_lease(script: &str) -> String {
    const ANCHOR: &str = "if operation == 'try' then return 'busy' end";
    const RULE: &str = "
        if first and not lock.is_head_watched and not lock.holds[first.ticket] and admits(me) then
          redis.call('HDEL', key, first.ticket)
          hold({ ticket = first.ticket, permits = 0, limit = ALL, owner = '' }, CLAIM)
          if first.ticket ~= my_ticket then tell('wanted', first.ticket, key) end
          lock.is_head_watched = true
        end
    ";
    replace_once(script, ANCHOR, &[RULE, ANCHOR].concat())
}

#[test]
fn replies_messages_and_state_are_identical() {
    let reference = v1_with_current_rules();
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
