//! Letting an owner that has re-entered a caller's lock re-enter it from other clients too.
//!
//! The backend admits an owner only beside a hold in that owner's name, and the caller's hold has
//! another owner or none. So the holder *lends* the lock: it keeps a second hold for the owner for
//! as long as the owner has guards here. Afterwards it *recalls* the loan: it releases that hold,
//! and keeps the owner's siblings out until the owner has no hold in any client.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex as AsyncMutex;
use tokio::time::sleep;

use super::Holder;
use crate::engine::lease::owned::OwnedTicket;
use crate::engine::reentry::record::{GuardId, LevelId, Mode, Recall};
use crate::error::LockError;
use crate::owner::Owner;
use crate::protocol::timing::RECHECK_INTERVAL;
use crate::protocol::{Kind, TicketInfo};
use crate::telemetry;

const FIRST_RECALL_DELAY: Duration = Duration::from_millis(10);

/// The hold in an owner's name. The mutex keeps a recall from overtaking the creation of a hold.
pub(super) type LentHold = AsyncMutex<Option<OwnedTicket>>;

impl Holder {
    /// Completes when the backend knows `guard` as its owner's. The work continues if the future is
    /// dropped.
    pub async fn lend(self: &Arc<Self>, guard: GuardId) -> Result<(), LockError> {
        let level = self.inspect(|record| record.level_of_guard(guard));
        let (holder, level) = (self.clone(), level.ok_or(LockError::Lost)?);
        let lending = self.session.tasks.spawn_with_output(async move {
            let lent = holder.lent_hold(level).ok_or(LockError::Lost)?;
            holder.match_demand(level, &mut *lent.lock().await).await
        });
        match lending.await? {
            // The backend admits no second hold. Re-entry in this client still works.
            Err(error @ (LockError::Refused(_) | LockError::Deadlock)) => {
                telemetry::owner_not_assigned(&self.name, &error);
                Ok(())
            }
            result => result,
        }
    }

    pub(super) async fn recall(self: Arc<Self>, recall: Recall) {
        let mut delay = FIRST_RECALL_DELAY;
        while let Some(lent) = self.lent_hold(recall.level) {
            let mut lent = lent.lock().await;
            if !self.inspect(|record| record.is_current(recall)) {
                return;
            }
            let held = self.shrink_loan(recall.level, &mut lent).await;
            let is_over = self.update(|state| {
                // Without an answer, the owner may hold anything.
                let held = held.unwrap_or(Some(Mode::Write));
                state.record.on_recalled(recall, held);
                if !state.record.has_loan(recall.level) {
                    state.loans.remove(&recall.level);
                }
                !state.record.is_current(recall) || !state.is_held()
            });
            if is_over {
                return;
            }
            drop(lent);
            sleep(delay).await;
            delay = RECHECK_INTERVAL.min(delay * 2);
        }
    }

    fn lent_hold(&self, level: LevelId) -> Option<Arc<LentHold>> {
        let mut state = self.state();
        (state.record.has_loan(level) && !state.record.is_ended())
            .then(|| state.loans.entry(level).or_default().clone())
    }

    /// Gives up what the owner's guards no longer need, and returns the strongest mode in which the
    /// owner still holds the lock in any client.
    async fn shrink_loan(
        self: &Arc<Self>,
        level: LevelId,
        lent: &mut Option<OwnedTicket>,
    ) -> Result<Option<Mode>, LockError> {
        match self.match_demand(level, lent).await {
            Ok(()) | Err(LockError::Refused(_) | LockError::Deadlock) => {}
            Err(error) => return Err(error),
        }
        let Some((owner, _)) = self.inspect(|record| record.loan_demand(level)) else {
            return Ok(None);
        };
        let holders =
            self.session.with_retry(|backend| backend.possible_holders(&self.name)).await?;
        let held = holders
            .iter()
            .filter(|holder| holder.owner.as_ref() == Some(&owner))
            .map(|holder| {
                if holder.is_read {
                    Mode::Read
                } else {
                    Mode::Write
                }
            })
            .max();
        if held.is_some()
            && lent.is_none()
            && self.may_be_waiting(&owner).await
            && let Some(mode) = self.inspect(|record| record.loan_mode(level))
        {
            // Only admitting such a waiter ends the doubt, and a weaker loan would refuse it. The next
            // round releases this hold again.
            *lent = self.hold_for(&owner, mode).await.ok();
            return Ok(Some(mode));
        }
        Ok(held)
    }

    /// Returns whether an owner that may hold the lock elsewhere may instead be waiting for this holder.
    ///
    /// On Redlock, a re-entry that races with a recall can win one vote and then queue at the next
    /// server. It keeps that vote while it waits, which looks like a hold while a server is missing.
    async fn may_be_waiting(&self, owner: &Owner) -> bool {
        let backend = &self.session.backend;
        let has_owner =
            |holders: Vec<TicketInfo>| holders.iter().any(|it| it.owner.as_ref() == Some(owner));
        // In this order, a release between the two listings is not mistaken for a doubt.
        self.session.capabilities().acquires_in_steps
            && backend.holders(&self.name).await.is_ok_and(|it| !has_owner(it))
            && backend.possible_holders(&self.name).await.is_ok_and(has_owner)
    }

    /// Replaces the lent hold until it has the mode of the owner's strongest guard.
    async fn match_demand(
        self: &Arc<Self>,
        level: LevelId,
        lent: &mut Option<OwnedTicket>,
    ) -> Result<(), LockError> {
        loop {
            let current = lent.as_ref().map(|hold| hold.ticket.request.kind.into());
            let demand = self.update(|state| {
                let demand = state.record.loan_demand(level);
                let demand = demand.and_then(|(owner, mode)| Some((owner, mode?)));
                let needed = demand.as_ref().map(|(_, mode)| *mode);
                // From now on, a guard that needs more than this must wait for the next round.
                state.record.set_lent(level, needed.min(current));
                (needed != current).then_some(demand)
            });
            let replacement = match demand {
                None => return Ok(()),
                Some(None) => None,
                Some(Some((owner, mode))) => Some(self.hold_for(&owner, mode).await?),
            };
            if let Some(old) = std::mem::replace(lent, replacement) {
                // The holder's own hold shows whether the lock was lost.
                let _ = old.release().await;
            }
        }
    }

    async fn hold_for(&self, owner: &Owner, mode: Mode) -> Result<OwnedTicket, LockError> {
        let kind = match mode {
            Mode::Read => Kind::Read,
            Mode::Write => Kind::Write,
        };
        let hold = self.duplicate_retryably(kind).await?;
        hold.assign(owner.encoded()).await?;
        Ok(hold)
    }
}
