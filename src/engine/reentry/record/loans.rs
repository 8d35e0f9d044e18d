//! The record's account of its loans.
//!
//! An owner that enters below another holder gets a hold in its own name, a *loan*, so that it can
//! re-enter from other clients. When its last guard here leaves, the loan is *recalled*, and siblings
//! wait until the backend has shown whether the owner still holds the lock elsewhere.

use super::levels::{Level, LevelId, Loan, LoanPhase};
use super::{Entrant, Mode, Position, Record};
use crate::owner::Owner;

/// One attempt to end a loan.
#[derive(Clone, Copy)]
pub struct Recall {
    pub level: LevelId,
    number: u64,
}

impl Record {
    /// Returns whether entering at `position` needs a new hold in the owner's name.
    pub fn needs_loan(&self, entrant: Entrant, position: Position) -> bool {
        self.can_lend
            && entrant.owner.is_some()
            && match position {
                Position::Join(LevelId::ROOT) => false,
                Position::Join(level) => {
                    self.loan(level).and_then(|loan| loan.lent) < Some(entrant.mode)
                }
                Position::Below(_) => true,
            }
    }

    /// Returns the owner of a level, and the mode in which it needs a hold.
    pub fn loan_demand(&self, level: LevelId) -> Option<(Owner, Option<Mode>)> {
        let level = self.levels.get(level).filter(|_| !self.is_ended())?;
        Some((level.owner.clone()?, level.guard_mode()))
    }

    pub fn set_lent(&mut self, level: LevelId, lent: Option<Mode>) {
        if self.loan(level).is_some() {
            self.change_level(level, |level| {
                if let Some(loan) = &mut level.loan {
                    loan.lent = lent;
                }
            });
        }
    }

    pub fn is_current(&self, recall: Recall) -> bool {
        !self.is_ended()
            && self.loan(recall.level).is_some_and(|loan| {
                loan.phase == LoanPhase::Unchecked(recall.number)
                    || loan.phase == LoanPhase::HeldElsewhere(recall.number)
            })
    }

    /// Records the strongest mode in which the owner may still hold the lock, in any client.
    pub fn on_recalled(&mut self, recall: Recall, held: Option<Mode>) {
        let Some(loan) = self.loan(recall.level).filter(|_| self.is_current(recall)) else {
            return;
        };
        self.change_level(recall.level, |level| {
            level.loan = held.map(|held| Loan {
                mode: held.min(loan.mode),
                phase: LoanPhase::HeldElsewhere(recall.number),
                ..loan
            });
        });
        // The owner's waiters can now join its level, wherever they are in the queue.
        if loan.phase == LoanPhase::Unchecked(recall.number) && self.is_current(recall) {
            self.effects.wakers.extend(self.gates.wakers());
        }
    }

    /// Returns the strongest mode in which the loan excludes the owner's siblings.
    pub fn loan_mode(&self, level: LevelId) -> Option<Mode> {
        self.loan(level).map(|loan| loan.mode)
    }

    pub fn has_loan(&self, level: LevelId) -> bool {
        self.loan(level).is_some()
    }

    /// Returns whether it is known which owners still hold the lock in other clients.
    pub fn is_settled(&self) -> bool {
        self.unchecked_loans == 0
    }

    fn loan(&self, level: LevelId) -> Option<Loan> {
        self.levels.get(level)?.loan
    }

    /// Applies `change`, and then brings the level's loan in line with its guards.
    pub(super) fn change_level(&mut self, id: LevelId, change: impl FnOnce(&mut Level)) {
        let can_lend = self.can_lend && id != LevelId::ROOT;
        let number = self.next_number();
        let (mut was_unchecked, mut is_unchecked) = (false, false);
        self.levels.change(id, |level| {
            let needed_before = level.guard_mode();
            was_unchecked = has_unchecked_loan(level);
            change(level);
            let needed = level.guard_mode();
            if can_lend && level.owner.is_some() {
                let lent = level.loan.and_then(|loan| loan.lent);
                match &mut level.loan {
                    Some(loan) if needed < Some(loan.mode) => {
                        if needed != needed_before {
                            loan.phase = LoanPhase::Unchecked(number);
                            self.effects.recalls.push(Recall { level: id, number });
                        }
                    }
                    loan => {
                        let phase = LoanPhase::InUse;
                        *loan = needed.map(|mode| Loan { mode, lent, phase });
                    }
                }
            }
            is_unchecked = has_unchecked_loan(level);
        });
        self.unchecked_loans += usize::from(is_unchecked);
        self.unchecked_loans -= usize::from(was_unchecked);
        self.effects.has_settled |= was_unchecked && self.is_settled();
    }
}

fn has_unchecked_loan(level: &Level) -> bool {
    level.loan.is_some_and(|loan| matches!(loan.phase, LoanPhase::Unchecked(_)))
}

#[cfg(test)]
mod tests;
