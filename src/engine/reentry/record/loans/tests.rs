//! When an owner needs a loan, and how long the loan keeps the owner's siblings out. Admitting a
//! sibling while the owner still holds the lock in another client would give the lock two holders.

use std::task::Waker;

use tokio::time::Instant;

use super::super::{Decision, Effects, GuardId, SiblingPlace};
use super::*;

/// A call that holds a write lock, and whose callees re-enter it.
struct Call {
    record: Record,
    guard: GuardId,
}

/// The guard of a callee that has an owner.
struct Borrower {
    owner: Owner,
    guard: GuardId,
    level: LevelId,
}

impl Call {
    fn new() -> Self {
        Self::with(None, true)
    }

    fn with(owner: Option<&Owner>, can_lend: bool) -> Self {
        let entrant = Entrant {
            mode: Mode::Write,
            owner,
            caller: None,
            deadline: None,
        };
        let (record, guard) = Record::new(entrant, can_lend);
        Self { record, guard }
    }

    fn callee<'a>(&self, mode: Mode, owner: Option<&'a Owner>) -> Entrant<'a> {
        Entrant {
            mode,
            owner,
            caller: Some(self.guard),
            deadline: None,
        }
    }

    fn position(&self, mode: Mode, owner: Option<&Owner>) -> Option<Position> {
        match self.record.decide(self.callee(mode, owner), &SiblingPlace::default()) {
            Decision::Enter(position) => Some(position),
            _ => None,
        }
    }

    fn admits_sibling(&self, mode: Mode) -> bool {
        self.position(mode, None).is_some()
    }

    fn needs_loan(&self, mode: Mode, owner: Option<&Owner>) -> bool {
        let position = self.position(mode, owner).expect("the callee can enter");
        self.record.needs_loan(self.callee(mode, owner), position)
    }

    fn enter(&mut self, mode: Mode, owner: Option<&Owner>) -> GuardId {
        let position = self.position(mode, owner).expect("the callee can enter");
        self.record.enter(self.callee(mode, owner), position)
    }

    fn lend(&mut self, mode: Mode) -> Borrower {
        let owner = Owner::new();
        let guard = self.enter(mode, Some(&owner));
        let level = self.record.level_of_guard(guard).expect("it has entered");
        Borrower {
            owner,
            guard,
            level,
        }
    }

    /// Removes a guard, and returns the one recall that this starts.
    fn recall(&mut self, guard: GuardId) -> Recall {
        self.record.leave(guard);
        let recalls = self.effects().recalls;
        assert_eq!(recalls.len(), 1);
        recalls[0]
    }

    fn effects(&mut self) -> Effects {
        self.record.advance(Instant::now).unwrap_or_default()
    }
}

/// Without it, the owner would wait for its own caller when it re-enters from another client.
#[test]
fn owner_below_a_caller_needs_a_loan() {
    let mut call = Call::new();
    assert!(call.needs_loan(Mode::Write, Some(&Owner::new())));
    let borrower = call.lend(Mode::Write);
    assert!(call.record.has_loan(borrower.level));
}

/// Such a re-entry sends no request, and its siblings wait for none.
#[test]
fn no_loan_is_made_unless_it_lets_an_owner_re_enter() {
    let owner = Owner::new();
    for (case, mut call, callee_owner) in [
        ("the callee has no owner", Call::new(), None),
        (
            "the backend already knows the owner",
            Call::with(Some(&owner), true),
            Some(&owner),
        ),
        (
            "the backend cannot lend",
            Call::with(None, false),
            Some(&owner),
        ),
    ] {
        assert!(!call.needs_loan(Mode::Write, callee_owner), "{case}");
        let guard = call.enter(Mode::Write, callee_owner);
        let level = call.record.level_of_guard(guard).unwrap();
        assert!(!call.record.has_loan(level), "{case}");
        call.record.leave(guard);
        assert!(call.admits_sibling(Mode::Write), "{case}");
        assert!(call.record.advance(Instant::now).is_none(), "{case}");
    }
}

/// With a weaker hold, the backend would refuse the owner's re-entry from another client.
#[test]
fn further_guard_of_an_owner_waits_only_for_a_stronger_hold() {
    let mut call = Call::new();
    let Borrower { owner, level, .. } = call.lend(Mode::Read);
    let needs = |call: &Call| [Mode::Read, Mode::Write].map(|it| call.needs_loan(it, Some(&owner)));
    assert_eq!(needs(&call), [true, true]);
    call.record.set_lent(level, Some(Mode::Read));
    assert_eq!(needs(&call), [false, true]);
    call.enter(Mode::Write, Some(&owner));
    assert_eq!(needs(&call), [false, true]);
    call.record.set_lent(level, Some(Mode::Write));
    assert_eq!(needs(&call), [false, false]);
}

#[test]
fn hold_is_lent_to_the_owner_in_the_mode_of_its_strongest_guard() {
    let mut call = Call::new();
    let reader = call.lend(Mode::Read);
    let demand = |call: &Call| call.record.loan_demand(reader.level);
    let of_owner = |mode| Some((reader.owner.clone(), mode));
    assert_eq!(demand(&call), of_owner(Some(Mode::Read)));
    let writer = call.enter(Mode::Write, Some(&reader.owner));
    assert_eq!(demand(&call), of_owner(Some(Mode::Write)));
    call.record.leave(writer);
    assert_eq!(demand(&call), of_owner(Some(Mode::Read)));
    call.record.leave(reader.guard);
    assert_eq!(demand(&call), of_owner(None));
}

#[test]
fn sibling_waits_until_the_owner_holds_the_lock_in_no_client() {
    let mut call = Call::new();
    let borrower = call.lend(Mode::Write);
    let recall = call.recall(borrower.guard);
    assert!(!call.admits_sibling(Mode::Read));

    call.record.on_recalled(recall, Some(Mode::Write));
    assert!(!call.admits_sibling(Mode::Read));
    assert!(call.record.is_current(recall), "the recall must ask again");

    call.record.on_recalled(recall, None);
    assert!(call.admits_sibling(Mode::Write));
    assert!(!call.record.is_current(recall));
    assert!(!call.record.has_loan(borrower.level));
}

/// Either the owner has given up writing, or it never had the right to and the backend did not answer.
#[test]
fn owner_that_can_only_read_elsewhere_keeps_out_only_writers() {
    for (lent, held) in [(Mode::Write, Mode::Read), (Mode::Read, Mode::Write)] {
        let mut call = Call::new();
        let borrower = call.lend(lent);
        let recall = call.recall(borrower.guard);
        call.record.on_recalled(recall, Some(held));
        assert_eq!(call.record.loan_mode(borrower.level), Some(Mode::Read));
        assert!(call.admits_sibling(Mode::Read));
        assert!(!call.admits_sibling(Mode::Write));
    }
}

/// The owner may still write in another client.
#[test]
fn reader_waits_for_the_recall_of_a_downgraded_loan() {
    let mut call = Call::new();
    let borrower = call.lend(Mode::Write);
    call.record.downgrade(borrower.guard);
    let recall = call.effects().recalls[0];
    assert!(!call.admits_sibling(Mode::Read));

    call.record.on_recalled(recall, Some(Mode::Read));
    assert!(call.admits_sibling(Mode::Read));
    assert!(!call.record.is_current(recall), "the guard needs the rest");
}

/// The owner has been lent the lock again since the backend answered, and may have re-entered it.
#[test]
fn answer_to_an_earlier_recall_admits_no_sibling() {
    let mut call = Call::new();
    let borrower = call.lend(Mode::Write);
    let earlier = call.recall(borrower.guard);
    call.record.on_recalled(earlier, Some(Mode::Write));
    let guard = call.enter(Mode::Write, Some(&borrower.owner));
    let latest = call.recall(guard);

    for _ in 0..2 {
        call.record.on_recalled(earlier, None);
        assert!(!call.admits_sibling(Mode::Read));
        assert!(!call.record.is_current(earlier) && call.record.is_current(latest));
        call.record.on_recalled(latest, Some(Mode::Write));
    }
}

/// The owner's own callees would otherwise wait for a request that has nothing to find out.
#[test]
fn owner_that_returns_ends_the_recall_and_starts_no_other() {
    let mut call = Call::new();
    let borrower = call.lend(Mode::Write);
    let recall = call.recall(borrower.guard);
    call.record.on_recalled(recall, Some(Mode::Write));

    call.enter(Mode::Write, Some(&borrower.owner));
    assert!(!call.record.is_current(recall));
    assert!(call.record.is_settled());
    assert!(call.effects().recalls.is_empty());
}

/// Each recall releases that hold, so none would ever finish.
#[test]
fn releasing_the_lent_hold_does_not_restart_the_recall() {
    let mut call = Call::new();
    let borrower = call.lend(Mode::Write);
    call.record.set_lent(borrower.level, Some(Mode::Write));
    let recall = call.recall(borrower.guard);
    call.record.set_lent(borrower.level, None);
    assert!(call.record.is_current(recall));
    assert!(call.effects().recalls.is_empty());
}

/// The lock has been released, so a new hold in the owner's name would only block other clients.
#[test]
fn ended_holder_lends_and_recalls_nothing() {
    let mut call = Call::new();
    let borrower = call.lend(Mode::Write);
    let recall = call.recall(borrower.guard);
    call.record.leave(call.guard);
    assert!(!call.record.is_current(recall));
    assert_eq!(call.record.loan_demand(borrower.level), None);
}

/// A `try_lock` waits for this, and would otherwise hang, or fail because of a guard that has left.
#[test]
fn record_settles_when_the_last_recall_has_its_first_answer() {
    let mut call = Call::new();
    let guards = [call.lend(Mode::Read).guard, call.lend(Mode::Read).guard];
    let [first, second] = guards.map(|guard| call.recall(guard));
    assert!(!call.record.is_settled());

    call.record.on_recalled(first, None);
    assert!(!call.record.is_settled() && !call.effects().has_settled);
    call.record.on_recalled(second, Some(Mode::Read));
    assert!(call.record.is_settled() && call.effects().has_settled);
}

/// The sibling waits for the owner, so the two would deadlock. Later answers change nothing for
/// either, and must not wake a long queue each time.
#[test]
fn owner_that_waits_behind_a_sibling_is_woken_by_the_first_answer() {
    let mut call = Call::new();
    let borrower = call.lend(Mode::Write);
    let recall = call.recall(borrower.guard);
    for owner in [None, Some(&borrower.owner)] {
        assert_eq!(call.position(Mode::Write, owner), None);
        let mut place = SiblingPlace::default();
        call.record.wait(&mut place, LevelId::ROOT, Mode::Write, Waker::noop());
    }

    call.record.on_recalled(recall, Some(Mode::Write));
    assert_eq!(call.effects().wakers.len(), 2);
    assert_eq!(
        call.position(Mode::Write, Some(&borrower.owner)),
        Some(Position::Join(borrower.level))
    );

    call.record.on_recalled(recall, Some(Mode::Write));
    assert!(call.effects().wakers.is_empty());
}
