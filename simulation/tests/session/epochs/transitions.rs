//! The gate's transitions, without a server.

use std::time::Duration;

use tokio::time::Instant;

use crate::gate::{Access, Epoch, Gate, Status, Step};
use crate::protocol::timing::GATE;
use crate::protocol::{BackendError, LossKind};
use crate::{MILLI, SECOND};

fn status(began: i64, closed_for: Option<Duration>) -> Status {
    let key = "key".into();
    Status {
        epoch: Epoch { key, began },
        has_full_wait: false,
        closed_for,
    }
}

fn on_open(gate: &mut Gate, began: i64) -> Step {
    gate.ask();
    gate.on_status(status(began, None), Instant::now())
}

fn on_closed(gate: &mut Gate, began: i64) -> Step {
    gate.ask();
    gate.on_status(status(began, Some(SECOND)), Instant::now())
}

/// Returns a gate that is open in epoch 1.
fn open_gate() -> Gate {
    let mut gate = Gate::default();
    assert_eq!(on_open(&mut gate, 1), Step::Open);
    gate
}

fn admitted(gate: &Gate) -> Vec<Access> {
    let accesses = [Access::Holder, Access::Rival].into_iter();
    accesses.filter(|it| gate.pass(*it).is_some()).collect()
}

fn argument(gate: &Gate) -> String {
    gate.pass(Access::Holder).unwrap().argument.to_string()
}

#[test]
fn nothing_passes_until_the_epoch_is_known() {
    let mut gate = Gate::default();
    assert_eq!(admitted(&gate), []);
    gate.on_missing(Instant::now());
    assert_eq!(admitted(&gate), []);
    assert_eq!(
        on_closed(&mut gate, 1),
        Step::Recover(LossKind::BeforeFirstUse)
    );
    assert_eq!(admitted(&gate), [Access::Holder]);
}

#[test]
fn reconnect_within_an_epoch_needs_no_recovery() {
    let mut gate = open_gate();
    assert_eq!(on_open(&mut gate, 1), Step::Nothing);
    gate.on_disconnected();
    assert_eq!(admitted(&gate), []);
    assert_eq!(on_open(&mut gate, 1), Step::Open);
    assert_eq!(gate.recoveries(), 0);
}

#[test]
fn gate_opens_after_both_the_recovery_and_the_wait() {
    let mut gate = open_gate();
    gate.on_disconnected();
    assert_eq!(gate.ask().earlier, Some(1));
    assert_eq!(on_closed(&mut gate, 2), Step::Recover(LossKind::NewServer));
    assert_eq!(argument(&gate), "-c 0000000000000002 key");
    assert_eq!(on_closed(&mut gate, 2), Step::Nothing);
    gate.on_recovered();
    assert_eq!(gate.ask().recovered, Some(2));
    assert_eq!(on_closed(&mut gate, 2), Step::Wait(SECOND));
    assert_eq!(admitted(&gate), [Access::Holder]);
    assert_eq!(on_open(&mut gate, 2), Step::Open);
    assert_eq!(admitted(&gate), [Access::Holder, Access::Rival]);
    assert_eq!(argument(&gate), "-l 0000000000000002 key");
}

#[test]
fn late_client_recovers_although_the_epoch_is_open() {
    let mut gate = open_gate();
    assert_eq!(on_open(&mut gate, 2), Step::Recover(LossKind::Flush));
    assert_eq!(on_open(&mut gate, 2), Step::Nothing);
    assert_eq!(admitted(&gate), [Access::Holder]);
    gate.on_recovered();
    assert_eq!(on_open(&mut gate, 2), Step::Open);
}

#[test]
fn interrupted_recovery_starts_again() {
    let mut gate = open_gate();
    on_closed(&mut gate, 2);
    gate.on_disconnected();
    assert_eq!(on_closed(&mut gate, 2), Step::Recover(LossKind::NewServer));
    gate.on_missing(Instant::now());
    gate.on_recovered();
    assert!(matches!(on_closed(&mut gate, 3), Step::Recover(_)));
    assert_eq!(gate.recoveries(), 3);
}

#[test]
fn extended_wait_closes_the_gate_again() {
    let mut gate = open_gate();
    assert_eq!(on_closed(&mut gate, 1), Step::Wait(SECOND));
    assert_eq!(admitted(&gate), [Access::Holder]);
}

#[test]
fn refusal_is_not_answered_by_an_older_reply() {
    let mut gate = open_gate();
    let pass = gate.pass(Access::Rival).unwrap();
    gate.ask();
    gate.on_refused(&pass, Instant::now());
    assert_eq!(
        gate.on_status(status(1, None), Instant::now()),
        Step::Wait(Duration::ZERO)
    );
    assert_eq!(admitted(&gate), [Access::Holder]);
    assert_eq!(on_closed(&mut gate, 2), Step::Recover(LossKind::Flush));
    gate.on_recovered();
    on_open(&mut gate, 2);
    // The same refusal again says nothing about this epoch.
    gate.on_refused(&pass, Instant::now());
    assert!(gate.is_open() && !gate.is_unguarded());
}

#[test]
fn refusal_in_an_open_epoch_shows_that_the_script_cannot_read_its_key() {
    let mut gate = open_gate();
    gate.on_refused(&gate.pass(Access::Rival).unwrap(), Instant::now());
    assert_eq!(on_open(&mut gate, 1), Step::OpenUnguarded);
    assert_eq!(argument(&gate), "-- 0000000000000001 ");
}

#[test]
fn epoch_key_is_pinned_only_after_a_loss() {
    let mut gate = Gate::default();
    gate.pin_keys();
    assert!(!gate.ask().must_pin);
    on_open(&mut gate, 1);
    assert_eq!(argument(&gate), "p- 0000000000000001 key");
    assert!(gate.ask().must_pin);
    gate.on_disconnected();
    assert!(gate.ask().must_pin);
}

#[test]
fn closed_gate_is_a_delay_until_it_lasts_too_long_or_the_server_fails() {
    let mut gate = open_gate();
    on_closed(&mut gate, 2);
    let now = Instant::now();
    assert!(gate.error(now + 2 * GATE).is_recovering());
    assert!(!gate.error(now + 4 * GATE).is_recovering());
    gate.on_failure(BackendError::transient("loading"));
    assert!(!gate.error(now).is_recovering());
}

#[test]
fn full_wait_counts_through_flushes_but_not_through_sockets() {
    let (mut gate, start) = (open_gate(), Instant::now());
    gate.on_missing(start);
    gate.on_missing(start + SECOND);
    gate.on_status(status(2, Some(GATE)), start + SECOND);
    assert!(!gate.has_been_closed_for_full_wait(start + GATE - MILLI));
    assert!(gate.has_been_closed_for_full_wait(start + GATE));
    gate.on_disconnected();
    gate.on_missing(start + 2 * SECOND);
    assert!(!gate.has_been_closed_for_full_wait(start + GATE));
}
