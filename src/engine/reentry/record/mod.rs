//! The guards of one holder, and the rules for entering it. A state machine without I/O.
//!
//! | Transition | Legal when | Effect |
//! |---|---|---|
//! | [`enter`](Record::enter) | See [`decide`](Record::decide) | Adds a guard |
//! | [`share`](Record::share) | The guard is valid | Adds an identical guard |
//! | [`leave`](Record::leave) | Always | Removes a guard. With the last one, the holder ends |
//! | [`set_deadline`](Record::set_deadline) | The guard is valid | The guard leaves at that time |
//! | [`evict_loads`](Record::evict_loads) | The oldest guard is a load's | The guards of all loads leave |
//! | [`downgrade`](Record::downgrade) | The guard is valid | The guard becomes a reader |
//! | [`set_held`](Record::set_held) to `Write` | The root's owner was granted an upgrade | Writers can enter |
//! | [`set_held`](Record::set_held) to `Read` | No level writes | Only that owner can write again |
//! | [`on_recalled`](Record::on_recalled) | The recall is the loan's latest | Siblings can enter once the owner has left |
//!
//! An ended holder is final. A waiter is not a guard, and keeps nothing alive. After each
//! transition, the caller runs [`advance`](Record::advance) and carries out its [`Effects`].

mod blockers;
mod gates;
mod id_map;
mod levels;
mod loans;

use std::collections::BTreeSet;
use std::mem;
use std::task::Waker;

use smallvec::SmallVec;
use tokio::time::Instant;

pub use blockers::Blockers;
use gates::{Gates, Place};
use id_map::IdMap;
pub use levels::LevelId;
use levels::Levels;
pub use loans::Recall;

use super::runner::Runner;
use crate::owner::Owner;
use crate::protocol::Kind;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Mode {
    Read,
    Write,
}

impl From<Kind> for Mode {
    fn from(kind: Kind) -> Self {
        if kind == Kind::Read {
            Self::Read
        } else {
            Self::Write
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct GuardId(u64);

/// A request to enter a holder.
#[derive(Clone, Copy)]
pub struct Entrant<'a> {
    pub mode: Mode,
    pub owner: Option<&'a Owner>,
    /// The guard of the innermost enclosing call, if it belongs to this holder.
    pub caller: Option<GuardId>,
    pub deadline: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    Enter(Position),
    /// A sibling below this level is in the way.
    Wait(LevelId),
    /// The owner reads and wants to write, which only the backend can grant.
    Upgrade,
    /// Waiting to write could deadlock with another reader.
    Deadlock,
    /// Neither the entrant's caller nor its owner holds the lock.
    Outside,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Position {
    /// Beside the owner's other guards.
    Join(LevelId),
    Below(LevelId),
}

/// An entrant's place among the waiting siblings. It keeps its order of arrival if it is skipped.
#[derive(Default)]
pub struct SiblingPlace(Option<Place>);

/// What the holder must do after a transition, outside its mutex.
#[derive(Default)]
pub struct Effects {
    pub wakers: SmallVec<[Waker; 2]>,
    pub recalls: Vec<Recall>,
    /// A guard has reached its deadline.
    pub has_expired: bool,
    /// The last loan that was unchecked has been checked.
    pub has_settled: bool,
    /// When to advance again.
    pub next_deadline: Option<Instant>,
}

#[derive(Clone)]
struct GuardEntry {
    mode: Mode,
    level: LevelId,
    /// Where its callees enter: below its own caller, even if its owner's level is further up.
    gate: LevelId,
    deadline: Option<Instant>,
    runner: Runner,
    /// The guard was acquired by a cache for a load, or is a copy of such a guard.
    is_load: bool,
}

pub struct Record {
    /// The mode in which the backend knows the holder.
    held: Mode,
    /// Whether the backend lets an owner below the root re-enter from other clients.
    can_lend: bool,
    guards: IdMap<GuardId, GuardEntry>,
    deadlines: BTreeSet<(Instant, GuardId)>,
    levels: Levels,
    gates: Gates,
    unchecked_loans: usize,
    /// Numbers the guards, waiters and recalls.
    sequence: u64,
    effects: Effects,
}

/// Entering.
impl Record {
    /// Creates the record of a new hold, and returns its first guard.
    pub fn new(entrant: Entrant, can_lend: bool) -> (Self, GuardId) {
        let mut record = Self {
            held: entrant.mode,
            can_lend,
            guards: IdMap::new(),
            deadlines: BTreeSet::new(),
            levels: Levels::new(entrant.owner.cloned()),
            gates: Gates::default(),
            unchecked_loans: 0,
            sequence: 0,
            effects: Effects::default(),
        };
        let guard = record.enter(entrant, Position::Join(LevelId::ROOT));
        (record, guard)
    }

    /// Decides what happens to an entrant. These are the rules of re-entry.
    pub fn decide(&self, entrant: Entrant, waiting: &SiblingPlace) -> Decision {
        if let Some(level) = entrant.owner.and_then(|owner| self.level_of(owner)) {
            return match (entrant.mode, level) {
                (Mode::Write, LevelId::ROOT) if self.held == Mode::Read => Decision::Upgrade,
                (Mode::Read, _) | (Mode::Write, LevelId::ROOT) => {
                    Decision::Enter(Position::Join(level))
                }
                (Mode::Write, _) if self.levels.is_sole_branch_of_writer(level) => {
                    Decision::Enter(Position::Join(level))
                }
                (Mode::Write, _) => Decision::Deadlock,
            };
        }
        let Some(gate) = entrant.caller.and_then(|caller| self.gate_of(caller)) else {
            return Decision::Outside;
        };
        let arrival = waiting.0.map_or(u64::MAX, |place| place.arrival);
        match decide_at_gate(&self.levels, self.is_settled(), gate, entrant.mode) {
            Decision::Enter(_) if !self.gates.is_first(Place { gate, arrival }) => {
                Decision::Wait(gate)
            }
            decision => decision,
        }
    }

    /// Adds a guard where [`decide`](Self::decide) has admitted it.
    pub fn enter(&mut self, entrant: Entrant, position: Position) -> GuardId {
        let level = match position {
            Position::Join(level) => level,
            Position::Below(parent) => self.levels.add_child(parent, entrant.owner),
        };
        let caller_gate = entrant.caller.and_then(|caller| self.gate_of(caller));
        self.add_guard(GuardEntry {
            mode: entrant.mode,
            level,
            gate: caller_gate.map_or(level, |gate| gate.max(level)),
            deadline: entrant.deadline,
            runner: Runner::current(),
            is_load: false,
        })
    }

    /// Adds a guard with the same position, mode and deadline as `id`.
    pub fn share(&mut self, id: GuardId) -> Option<GuardId> {
        let guard = GuardEntry {
            runner: Runner::Blocking,
            ..self.guards.get(id)?.clone()
        };
        Some(self.add_guard(guard))
    }

    /// Queues an entrant that must wait at `gate`.
    pub fn wait(&mut self, waiting: &mut SiblingPlace, gate: LevelId, mode: Mode, waker: &Waker) {
        let arrival = match waiting.0 {
            Some(place) => place.arrival,
            None => self.next_number(),
        };
        self.gates.insert(*waiting.0.insert(Place { gate, arrival }), mode, waker);
    }

    pub fn stop_waiting(&mut self, waiting: &SiblingPlace) -> Option<Waker> {
        self.gates.remove(waiting.0?)
    }

    fn gate_of(&self, caller: GuardId) -> Option<LevelId> {
        let GuardEntry { gate, level, .. } = *self.guards.get(caller)?;
        Some(if gate == level || self.levels.has_guards(gate) {
            gate
        } else {
            level
        })
    }

    fn add_guard(&mut self, guard: GuardEntry) -> GuardId {
        let id = GuardId(self.next_number());
        self.change_level(guard.level, |level| *level.guards(guard.mode) += 1);
        if let Some(deadline) = guard.deadline {
            self.deadlines.insert((deadline, id));
        }
        self.guards.push(id, guard);
        id
    }

    fn next_number(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }
}

/// Decides for a callee of `gate` that has no waiter ahead of it.
fn decide_at_gate(levels: &Levels, is_settled: bool, gate: LevelId, mode: Mode) -> Decision {
    let Some(level) = levels.get(gate).filter(|_| levels.has_guards(gate)) else {
        return Decision::Outside;
    };
    if !is_settled || levels.has_writer_below(gate) {
        Decision::Wait(gate)
    } else if mode == Mode::Read || (!level.has_children() && levels.is_sole_branch_of_writer(gate))
    {
        Decision::Enter(Position::Below(gate))
    } else if levels.is_writer(gate) {
        Decision::Wait(gate)
    } else {
        Decision::Deadlock
    }
}

/// Changing and ending guards.
impl Record {
    pub fn leave(&mut self, id: GuardId) {
        let Some(guard) = self.guards.remove(id) else {
            return;
        };
        if let Some(deadline) = guard.deadline {
            self.deadlines.remove(&(deadline, id));
        }
        self.change_level(guard.level, |level| *level.guards(guard.mode) -= 1);
    }

    pub fn set_deadline(&mut self, id: GuardId, deadline: Option<Instant>) {
        let Some(guard) = self.guards.get_mut(id) else {
            return;
        };
        if let Some(previous) = mem::replace(&mut guard.deadline, deadline) {
            self.deadlines.remove(&(previous, id));
        }
        if let Some(deadline) = deadline {
            self.deadlines.insert((deadline, id));
        }
    }

    pub fn set_runner(&mut self, id: GuardId, runner: Runner) {
        if let Some(guard) = self.guards.get_mut(id) {
            guard.runner = runner;
        }
    }

    pub fn mark_load(&mut self, id: GuardId) {
        if let Some(guard) = self.guards.get_mut(id) {
            guard.is_load = true;
            // The load's caller may go on to write the same key. It then waits for a guard that its
            // own task acquired, which must not be reported as a deadlock.
            guard.runner = Runner::Blocking;
        }
    }

    /// Removes the guards of all loads, unless an older guard would keep the lock anyway. Returns
    /// whether it did.
    pub fn evict_loads(&mut self) -> bool {
        if !self.guards.iter().next().is_some_and(|(_, it)| it.is_load) {
            return false;
        }
        let loads = self.guards.iter().filter(|(_, guard)| guard.is_load);
        for id in Vec::from_iter(loads.map(|(id, _)| id)) {
            self.leave(id);
        }
        true
    }

    pub fn downgrade(&mut self, id: GuardId) {
        let Some(guard) = self.guards.get_mut(id) else {
            return;
        };
        let (level, previous) = (guard.level, mem::replace(&mut guard.mode, Mode::Read));
        self.change_level(level, |level| {
            *level.guards(previous) -= 1;
            *level.guards(Mode::Read) += 1;
        });
    }

    pub fn set_held(&mut self, mode: Mode) {
        self.held = mode;
    }

    /// Removes the guards whose deadline has passed. `now` is called only if any has one.
    pub fn expire(&mut self, now: impl Fn() -> Instant) {
        while let Some(&(deadline, id)) = self.deadlines.first()
            && deadline <= now()
        {
            self.leave(id);
            self.effects.has_expired = true;
        }
    }

    /// Wakes the waiters that can proceed, and returns the effects of the transitions so far, unless
    /// the record goes on without any.
    #[inline]
    pub fn advance(&mut self, now: impl Fn() -> Instant) -> Option<Effects> {
        if self.gates.is_empty()
            && self.deadlines.is_empty()
            && self.effects.is_empty()
            && !self.is_ended()
        {
            return None;
        }
        let mut effects = mem::take(&mut self.effects);
        effects.next_deadline = self.deadlines.first().map(|(deadline, _)| *deadline);
        if self.is_ended() {
            effects.wakers.extend(self.gates.wakers());
            self.gates = Gates::default();
        } else if !self.gates.is_empty() {
            let (levels, is_settled) = (&self.levels, self.is_settled());
            let can_proceed =
                |gate, mode| decide_at_gate(levels, is_settled, gate, mode) != Decision::Wait(gate);
            let next_skip = self.gates.advance(now(), can_proceed, &mut effects.wakers);
            effects.next_deadline = effects.next_deadline.into_iter().chain(next_skip).min();
        }
        Some(effects)
    }
}

impl Effects {
    fn is_empty(&self) -> bool {
        self.wakers.is_empty() && self.recalls.is_empty() && !self.has_expired && !self.has_settled
    }
}

/// Queries.
impl Record {
    pub fn is_ended(&self) -> bool {
        self.guards.is_empty()
    }

    pub fn contains(&self, id: GuardId) -> bool {
        self.guards.get(id).is_some()
    }

    pub fn is_only_guard(&self, id: GuardId) -> bool {
        self.guards.len() == 1 && self.contains(id)
    }

    pub fn has_loads(&self) -> bool {
        self.guards.iter().any(|(_, guard)| guard.is_load)
    }

    pub fn has_waiters(&self) -> bool {
        !self.gates.is_empty()
    }

    pub fn held(&self) -> Mode {
        self.held
    }

    /// Returns whether the backend excludes readers although no guard needs it to.
    pub fn is_held_too_strongly(&self) -> bool {
        self.held == Mode::Write && !self.levels.has_writer() && !self.is_ended()
    }

    pub fn level_of_guard(&self, id: GuardId) -> Option<LevelId> {
        self.guards.get(id).map(|guard| guard.level)
    }

    pub fn level_of(&self, owner: &Owner) -> Option<LevelId> {
        self.levels.of_owner(owner).filter(|_| !self.is_ended())
    }

    /// Returns the mode in which `owner` holds the lock, if it does.
    pub fn mode_of(&self, owner: &Owner) -> Option<Mode> {
        let is_writer = self.levels.is_writer(self.level_of(owner)?);
        Some(if is_writer { Mode::Write } else { Mode::Read })
    }

    /// Returns the newest guard, unless it is `caller` or one of its callers.
    pub fn newest_guard_below(&self, caller: Option<GuardId>) -> Option<GuardId> {
        let (id, guard) = self.guards.last()?;
        let gate = caller.and_then(|caller| self.gate_of(caller));
        (Some(guard.level) > gate).then_some(id)
    }

    pub fn runner(&self, id: GuardId) -> Option<&Runner> {
        self.guards.get(id).map(|guard| &guard.runner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guards_that_outlive_their_callers_leave_no_chain() {
        let entrant = |caller| Entrant {
            mode: Mode::Write,
            owner: None,
            caller,
            deadline: None,
        };
        let (mut record, mut guard) = Record::new(entrant(None), true);
        for _ in 0..1000 {
            let callee = entrant(Some(guard));
            let Decision::Enter(position) = record.decide(callee, &SiblingPlace::default()) else {
                panic!("a callee re-enters");
            };
            let caller = mem::replace(&mut guard, record.enter(callee, position));
            record.leave(caller);
        }
        assert_eq!(record.levels.len(), 3);
        record.leave(guard);
        assert!(record.is_ended());
    }
}
