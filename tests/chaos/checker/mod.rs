//! Finds violations of `docs/guarantees.md` in a history. Start at [`check`].
//!
//! The checker is a pure function and knows no backend. The only exceptions to its rules are data
//! loss and a split brain: a forgotten holder may continue for up to a lease, and hand off locally
//! with old tokens.

mod tests;

use std::collections::BTreeMap;
use std::ops::Range;

use crate::LEASE;
use crate::history::{Actor, CachedRead, CompletedSlot, History, Hold, Mode, Timestamp};

#[derive(PartialEq, Debug)]
pub enum Violation<'a> {
    /// `later` was granted although `holders` left no room for it.
    Exclusion {
        holders: Vec<&'a Hold>,
        later: &'a Hold,
    },
    TokenOrder {
        earlier: &'a Hold,
        later: &'a Hold,
    },
    /// The guard still claimed its lock a full lease after the resource had rejected its token.
    UnreportedLoss(&'a Hold),
    /// `read` returned a value that was loaded before `write`, although it began afterwards.
    StaleRead {
        write: &'a Hold,
        read: &'a CachedRead,
    },
    /// Two calls have succeeded for one slot.
    RepeatedSlot {
        earlier: &'a CompletedSlot,
        later: &'a CompletedSlot,
    },
    NoProgress {
        actor: Actor,
        during: &'a Range<Timestamp>,
    },
}

/// Returns all violations. Progress is required of `actors`.
pub fn check<'a>(history: &'a History, actors: &[Actor]) -> Vec<Violation<'a>> {
    let mut locks = BTreeMap::<&str, Vec<&Hold>>::new();
    for hold in history.holds() {
        for name in &hold.names {
            locks.entry(name).or_default().push(hold);
        }
    }
    let mut violations = Vec::new();
    for holds in locks.values() {
        violations.extend(check_exclusion(history, holds));
        violations.extend(check_token_order(history, holds));
    }
    for read in &history.cached_reads {
        let holds = locks.get(&*read.name).map_or(&[][..], Vec::as_slice);
        violations.extend(check_freshness(history, holds, read));
    }
    violations.extend(history.holds().filter_map(|hold| check_loss(history, hold)));
    violations.extend(check_slots(history));
    violations.extend(check_progress(history, actors));
    violations
}

/// In a split brain, the resource can also reject the holder on the new primary, which loses nothing.
fn check_loss<'a>(history: &History, hold: &'a Hold) -> Option<Violation<'a>> {
    let rejected_at = hold.rejected_at.filter(|at| hold.held_at > *at + LEASE)?;
    let mut windows = history.split_brains.iter().map(|split| with_lease(&split.grants));
    (!windows.any(|window| window.contains(&rejected_at)))
        .then_some(Violation::UnreportedLoss(hold))
}

/// A slot that the old primary has recorded can run again at any later time.
fn check_slots(history: &History) -> Vec<Violation<'_>> {
    let is_durable = |run: &&CompletedSlot| {
        let splits = history.split_brains.iter().map(|split| &split.grants);
        !splits.chain(&history.lost_records).any(|window| window.contains(&run.ran_at))
    };
    let mut last_runs = BTreeMap::new();
    let runs = history.slots.iter().filter(is_durable);
    runs.filter_map(|later| {
        let earlier = last_runs.insert(later.slot, later)?;
        Some(Violation::RepeatedSlot { earlier, later })
    })
    .collect()
}

fn check_exclusion<'a>(history: &History, holds: &[&'a Hold]) -> Vec<Violation<'a>> {
    let mut violations = Vec::new();
    let mut active: Vec<&Hold> = Vec::new();
    for &later in holds {
        // An excused overlap still has to end in time, so judge it when the excuse does.
        let judged_at = excused_until(history, later).unwrap_or(later.acquired_at);
        active.retain(|hold| hold.held_at > later.acquired_at);
        let holders: Vec<_> =
            active.iter().copied().filter(|hold| hold.held_at > judged_at).collect();
        if later.held_at >= judged_at && !admits(&holders, later.mode) {
            violations.push(Violation::Exclusion { holders, later });
        }
        active.push(later);
    }
    violations
}

fn admits(holders: &[&Hold], mode: Mode) -> bool {
    let has_room = match mode {
        Mode::Exclusive => holders.is_empty(),
        Mode::Read => true,
        Mode::Permit { limit } => holders.len() < limit as usize,
    };
    has_room && holders.iter().all(|hold| hold.mode == mode)
}

/// A writer's token exceeds all earlier ones. A reader's is not below any earlier writer's.
fn check_token_order<'a>(history: &History, holds: &[&'a Hold]) -> Vec<Violation<'a>> {
    let mut violations = Vec::new();
    let mut highest: Option<&Hold> = None;
    let mut highest_write: Option<&Hold> = None;
    for &later in holds {
        let conflict = match later.mode {
            Mode::Exclusive => highest.filter(|earlier| earlier.token >= later.token),
            Mode::Read => highest_write.filter(|earlier| earlier.token > later.token),
            Mode::Permit { .. } => continue,
        };
        if let Some(earlier) = conflict
            && excused_until(history, later).is_none()
        {
            violations.push(Violation::TokenOrder { earlier, later });
        }
        let is_below = |earlier: &Hold| earlier.token < later.token;
        if highest.is_none_or(is_below) {
            highest = Some(later);
        }
        if later.mode == Mode::Exclusive && highest_write.is_none_or(is_below) {
            highest_write = Some(later);
        }
    }
    violations
}

/// After data loss, a forgotten entry may be served for a lease. A load that ran beside a forgotten
/// writer may be stale until the next write. After a split brain, writers repeat their invalidations.
fn check_freshness<'a>(
    history: &History,
    holds: &[&'a Hold],
    read: &'a CachedRead,
) -> Option<Violation<'a>> {
    let mut windows = history.split_brains.iter().map(|split| with_lease(&split.stale_reads));
    if windows.any(|window| window.contains(&read.started_at)) {
        return None;
    }
    let is_excused = |write: &Hold| {
        history.data_loss.iter().any(|loss| {
            let window = with_lease(loss);
            window.contains(&write.acquired_at)
                && (window.contains(&read.started_at) || window.contains(&read.loaded_at))
        })
    };
    let after_load = holds.partition_point(|hold| hold.acquired_at <= read.loaded_at);
    holds[after_load..]
        .iter()
        .take_while(|hold| hold.acquired_at < read.started_at)
        .find(|hold| hold.mode == Mode::Exclusive && !is_excused(hold))
        .map(|write| Violation::StaleRead { write, read })
}

fn check_progress<'a>(history: &'a History, actors: &[Actor]) -> Vec<Violation<'a>> {
    let mut violations = Vec::new();
    for during in &history.recoveries {
        for &actor in actors {
            if !history.holds_during(during.clone()).any(|hold| hold.actor == actor) {
                violations.push(Violation::NoProgress { actor, during });
            }
        }
    }
    violations
}

/// If forgotten holders could exist when `hold` began, returns when the last one expires.
fn excused_until(history: &History, hold: &Hold) -> Option<Timestamp> {
    history
        .data_loss
        .iter()
        .chain(history.split_brains.iter().map(|split| &split.grants))
        .map(with_lease)
        .filter(|window| window.contains(&hold.acquired_at))
        .map(|window| window.end)
        .max()
}

fn with_lease(period: &Range<Timestamp>) -> Range<Timestamp> {
    period.start..period.end + LEASE
}
