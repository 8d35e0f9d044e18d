//! The checker rejects each kind of bad history, and accepts the closest good one.

use std::ops::Range;

use super::Violation::{
    Exclusion, NoProgress, RepeatedSlot, StaleRead, TokenOrder, UnreportedLoss,
};
use super::check;
use crate::history::Mode::{self, Exclusive, Permit, Read};
use crate::history::{Actor, CachedRead, CompletedSlot, History, Hold, SplitBrain, Timestamp};

const ACTOR: Actor = Actor { worker: 0, task: 0 };

fn seconds(range: Range<u64>) -> Range<Timestamp> {
    Timestamp::from_secs(range.start)..Timestamp::from_secs(range.end)
}

fn hold(mode: Mode, token: i64, during: Range<u64>) -> Hold {
    let during = seconds(during);
    Hold {
        actor: ACTOR,
        names: vec!["a".into()],
        mode,
        token,
        acquired_at: during.start,
        held_at: during.end,
        rejected_at: None,
    }
}

fn history(holds: &[Hold]) -> History {
    let mut history = History::default();
    holds.iter().cloned().for_each(|hold| history.record(hold));
    history
}

#[test]
fn accepts_sequential_writers_and_concurrent_readers() {
    let history = history(&[
        hold(Exclusive, 1, 0..1),
        hold(Read, 2, 1..4),
        hold(Read, 1, 2..3),
        hold(Exclusive, 3, 4..5),
    ]);
    assert_eq!(check(&history, &[]), []);
}

#[test]
fn rejects_any_overlap_with_a_writer() {
    for (first, second) in [(Exclusive, Exclusive), (Exclusive, Read), (Read, Exclusive)] {
        let history = history(&[hold(first, 1, 0..2), hold(second, 2, 1..3)]);
        assert!(matches!(check(&history, &[])[..], [Exclusion { .. }]));
    }
}

#[test]
fn rejects_an_overlap_with_a_hold_before_the_previous_one() {
    let history = history(&[
        hold(Read, 1, 0..9),
        hold(Read, 1, 1..2),
        hold(Exclusive, 2, 3..4),
    ]);
    assert!(matches!(check(&history, &[])[..], [Exclusion { .. }]));
}

#[test]
fn compares_only_holds_that_share_a_name() {
    let mut holds = [hold(Exclusive, 1, 0..2), hold(Exclusive, 2, 1..3)];
    holds[1].names = vec!["b".into()];
    assert_eq!(check(&history(&holds), &[]), []);
    holds[1].names.push("a".into());
    assert!(matches!(
        check(&history(&holds), &[])[..],
        [Exclusion { .. }]
    ));
}

#[test]
fn rejects_too_many_permits() {
    let holds = [0, 1, 2].map(|start| hold(Permit { limit: 2 }, 1, start..9));
    assert_eq!(check(&history(&holds[..2]), &[]), []);
    assert!(matches!(
        check(&history(&holds), &[])[..],
        [Exclusion { .. }]
    ));
}

#[test]
fn rejects_falling_and_repeated_tokens() {
    for (first, second, token) in [
        (Exclusive, Exclusive, 4),
        (Exclusive, Exclusive, 5),
        (Exclusive, Read, 4),
        (Read, Exclusive, 5),
    ] {
        let history = history(&[hold(first, 5, 0..1), hold(second, token, 2..3)]);
        assert!(matches!(check(&history, &[])[..], [TokenOrder { .. }]));
    }
}

#[test]
fn data_loss_excuses_overlaps_for_only_one_lease() {
    for (overlap, expected) in [(8..9, 1), (10..13, 0), (10..20, 1), (20..21, 1)] {
        let mut history = history(&[hold(Exclusive, 1, 0..30), hold(Exclusive, 2, overlap)]);
        history.data_loss.push(seconds(10..11));
        assert_eq!(check(&history, &[]).len(), expected);
    }
}

#[test]
fn tokens_must_recover_from_data_loss() {
    let mut history = history(&[hold(Exclusive, 9, 0..1), hold(Exclusive, 1, 11..12)]);
    history.data_loss.push(seconds(10..11));
    assert_eq!(check(&history, &[]), []);
    history.record(hold(Exclusive, 2, 20..21));
    assert!(matches!(check(&history, &[])[..], [TokenOrder { .. }]));
}

#[test]
fn rejects_a_fenced_holder_that_reports_no_loss() {
    let mut holds = [hold(Exclusive, 1, 0..10)];
    holds[0].rejected_at = Some(Timestamp::from_secs(9));
    assert_eq!(check(&history(&holds), &[]), []);
    holds[0].rejected_at = Some(Timestamp::from_secs(1));
    assert_eq!(check(&history(&holds), &[]), [UnreportedLoss(&holds[0])]);
}

#[test]
fn requires_progress_of_every_task_in_every_recovery() {
    let mut history = history(&[hold(Exclusive, 1, 1..9)]);
    history.recoveries.push(seconds(0..2));
    assert_eq!(check(&history, &[ACTOR]), []);
    let starved = Actor { task: 1, ..ACTOR };
    assert!(matches!(
        check(&history, &[ACTOR, starved])[..],
        [NoProgress { .. }]
    ));
    history.recoveries.push(seconds(5..7));
    assert!(matches!(check(&history, &[ACTOR])[..], [NoProgress { .. }]));
}

#[test]
fn rejects_a_cached_value_from_before_a_write() {
    let is_stale = |mode, loaded_until_read: Range<u64>, data_loss: Option<Range<u64>>| {
        let mut history = history(&[hold(mode, 1, 10..11)]);
        let age = seconds(loaded_until_read);
        history.data_loss.extend(data_loss.map(seconds));
        history.cached_reads.push(CachedRead {
            actor: ACTOR,
            name: "a".into(),
            loaded_at: age.start,
            started_at: age.end,
        });
        matches!(check(&history, &[])[..], [StaleRead { .. }])
    };
    assert!(is_stale(Exclusive, 1..12, None));
    assert!(!is_stale(Read, 1..12, None));
    assert!(!is_stale(Exclusive, 1..9, None));
    assert!(!is_stale(Exclusive, 11..12, None));
    assert!(!is_stale(Exclusive, 1..12, Some(9..10)));
    assert!(is_stale(Exclusive, 1..14, Some(9..10)));
}

/// With the lease, overlaps are allowed until 23 s, and stale reads until 33 s.
fn with_split_brain(mut history: History) -> History {
    history.split_brains.push(SplitBrain {
        grants: seconds(10..20),
        stale_reads: seconds(10..30),
    });
    history
}

#[test]
fn overlap_must_end_within_a_lease_of_a_split_brain() {
    for (end, is_allowed) in [(23, true), (24, false)] {
        let holds = [hold(Exclusive, 1, 0..end), hold(Exclusive, 2, 15..40)];
        let history = with_split_brain(history(&holds));
        assert_eq!(check(&history, &[]).is_empty(), is_allowed);
    }
}

#[test]
fn value_must_be_fresh_after_a_split_brain() {
    for (started_at, is_allowed) in [(32, true), (33, false)] {
        let mut history = with_split_brain(history(&[hold(Exclusive, 1, 15..16)]));
        history.cached_reads.push(CachedRead {
            actor: ACTOR,
            name: "a".into(),
            started_at: Timestamp::from_secs(started_at),
            loaded_at: Timestamp::from_secs(12),
        });
        assert_eq!(check(&history, &[]).is_empty(), is_allowed);
    }
}

#[test]
fn only_a_slot_from_a_split_brain_may_succeed_again() {
    for (first_at, is_allowed) in [(9, false), (15, true), (21, false)] {
        let mut history = with_split_brain(History::default());
        history.slots.extend([first_at, 50].map(|at| CompletedSlot {
            actor: ACTOR,
            slot: 1,
            ran_at: Timestamp::from_secs(at),
        }));
        match check(&history, &[])[..] {
            [] => assert!(is_allowed),
            [RepeatedSlot { .. }] => assert!(!is_allowed),
            ref other => panic!("{other:?}"),
        }
    }
}
