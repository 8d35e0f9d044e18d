//! Each test breaks one client rule or one line of the script, and expects a violation.

use simulation::{LOCK_SCRIPT, mutate_script};

use crate::client::ClientBug;
use crate::find_violation;
use crate::scenario::{Faults, LockKind, Scenario};

const MAX_HISTORIES: usize = 20_000;

#[track_caller]
fn assert_detected(script: &str, bug: Option<ClientBug>, faults: Faults, kind: LockKind) {
    assert_detected_from(0, script, bug, Scenario { kind, faults });
}

/// For a bug that few histories show. `first_seed` is one that did, which shortens the search.
#[track_caller]
fn assert_detected_from(first_seed: u64, script: &str, bug: Option<ClientBug>, scenario: Scenario) {
    let seeds = (first_seed..).filter(|&seed| Scenario::for_seed(seed) == scenario);
    let violation = find_violation(script, bug, seeds.take(MAX_HISTORIES));
    println!("{}", violation.expect("the checker missed the bug"));
}

#[test]
fn client_lease_starts_at_receipt() {
    let bug = Some(ClientBug::LeaseStartsAtReceipt);
    assert_detected(LOCK_SCRIPT, bug, Faults::Crashes, LockKind::Exclusive);
}

#[test]
fn client_no_drift_margin() {
    let bug = Some(ClientBug::NoDriftMargin);
    assert_detected(
        LOCK_SCRIPT,
        bug,
        Faults::NetworkAndCrashes,
        LockKind::Exclusive,
    );
}

#[test]
fn client_late_reply_advances_lease_start() {
    let bug = Some(ClientBug::LateReplyAdvancesLeaseStart);
    assert_detected_from(24_241, LOCK_SCRIPT, bug, Scenario::for_seed(24_241));
}

#[test]
fn client_ignores_unknown_tickets() {
    let bug = Some(ClientBug::IgnoresUnknownTickets);
    assert_detected(LOCK_SCRIPT, bug, Faults::Network, LockKind::ReadWrite);
}

#[test]
fn client_owners_share_tickets() {
    let bug = Some(ClientBug::OwnersShareTickets);
    assert_detected(
        LOCK_SCRIPT,
        bug,
        Faults::NoneWithReentry,
        LockKind::Exclusive,
    );
}

#[test]
fn client_never_rechecks() {
    let bug = Some(ClientBug::NeverRechecks);
    assert_detected(LOCK_SCRIPT, bug, Faults::Network, LockKind::Fair);
}

#[test]
fn script_upgrade_reuses_the_token() {
    let script = mutate_script("wants_exclusive and state.used_permits <", "false and 0 <");
    assert_detected(&script, None, Faults::NoneWithReentry, LockKind::ReadWrite);
}

#[test]
fn script_tokens_ignore_the_clock() {
    let script = mutate_script("math.max(now_us, token_floor)", "1.5e15");
    assert_detected(&script, None, Faults::DataLoss, LockKind::Exclusive);
}

#[test]
fn script_release_discards_the_token() {
    let script = mutate_script(
        "lone_read and call('HDEL', key, ticket) == 1",
        "lone_read and call('HDEL', key, 'token', ticket) == 2",
    );
    let violation =
        find_violation(&script, None, [0].into_iter()).expect("the checker missed the bug");
    assert!(violation.contains("was discarded"), "{violation}");
}

#[test]
fn script_try_bypasses_the_queue() {
    let script = mutate_script(
        "is_reentry or not head",
        "is_reentry or not head or request.operation == 'try'",
    );
    assert_detected(&script, None, Faults::None, LockKind::Semaphore);
}

#[test]
fn script_crashed_head_blocks_the_queue() {
    let script = mutate_script("add_hold(lock, liveness_lease_of(head),", "--");
    assert_detected_from(49_202, &script, None, Scenario::for_seed(49_202));
}

#[test]
fn script_kept_hold_stays_with_its_client() {
    let script = mutate_script("return (ticket:gsub('^[^:]*', '%0/kept'))", "return ticket");
    assert_detected(&script, None, Faults::None, LockKind::Fair);
}

#[test]
fn script_renewal_needs_memory() {
    let script = mutate_script("allow_writes(lock)\n  lock.state,", "lock.state,");
    assert_detected(&script, None, Faults::OutOfMemory, LockKind::Fair);
}

#[test]
fn script_queue_never_expires() {
    let script = mutate_script("redis.call('PEXPIRE', queue_key, '45000')", "");
    assert_detected(&script, None, Faults::Crashes, LockKind::Fair);
}

#[test]
fn script_skips_a_disconnected_fair_waiter() {
    let script = mutate_script("and is_fair(waiter.ticket) then", "and false then");
    assert_detected(&script, None, Faults::Crashes, LockKind::Semaphore);
}
