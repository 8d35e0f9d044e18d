//! What a guard owns for one name, and the ways in which it ends.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout};

use super::holder::{Entered, Holder};
use super::record::Entrant;
use super::runner::Runner;
use super::view::{GuardView, Source};
use crate::engine::lease::owned::OwnedTicket;
use crate::engine::local::claim::Claim;
use crate::error::{LockError, Lost};
use crate::owner::Owner;
use crate::protocol::{Kind, Operation};
use crate::runtime;

/// One guard of one name. It owns either a claim, or a guard in a holder's record.
pub struct GuardPart {
    view: GuardView,
    claim: Option<Claim>,
    /// The part has re-entered a holder, rather than started one.
    pub is_reentry: bool,
    has_left: bool,
}

/// What is left to wait for after a part has ended. It happens even if this is dropped.
#[must_use]
#[allow(
    clippy::large_enum_variant,
    reason = "a box would cost every release an allocation"
)]
pub enum Release {
    One(OwnedTicket),
    Several(Vec<OwnedTicket>),
    /// The holder is becoming a read lock.
    Conversion(Arc<Holder>),
    /// The parts of a multi-lock, which have yet to end.
    Parts(Vec<GuardPart>),
}

impl GuardPart {
    pub fn direct(claim: Claim) -> Self {
        let hold = claim.hold();
        Self {
            view: GuardView {
                source: Source::Ticket(hold.ticket.clone()),
                kind: hold.ticket.request.kind,
                token: hold.token,
                deadline: None,
            },
            claim: Some(claim),
            is_reentry: false,
            has_left: false,
        }
    }

    pub fn reentry(
        holder: Arc<Holder>,
        entered: Entered,
        kind: Kind,
        deadline: Option<Instant>,
    ) -> Self {
        Self::in_holder(GuardView {
            source: Source::Holder(holder, entered.guard),
            kind,
            token: entered.token,
            deadline,
        })
    }

    /// Returns a second part that is identical to the viewed one, if that is in a holder and valid.
    pub fn share(view: &GuardView) -> Option<Self> {
        let (holder, guard) = view.holder()?;
        Some(Self::in_holder(GuardView {
            source: Source::Holder(holder.clone(), holder.share(guard)?),
            ..view.clone()
        }))
    }

    fn in_holder(view: GuardView) -> Self {
        Self {
            view,
            claim: None,
            is_reentry: true,
            has_left: false,
        }
    }

    pub fn view(&self) -> &GuardView {
        &self.view
    }

    /// Moves the claim into a new holder of `owner`, if it is not in one yet, and returns that
    /// holder. `token` is the one that the guard reports.
    pub fn start_holder(&mut self, owner: Option<&Owner>, token: i64) -> Option<&Arc<Holder>> {
        let entrant = Entrant {
            mode: self.view.kind.into(),
            owner,
            caller: None,
            deadline: None,
        };
        let (holder, guard) = Holder::new(self.claim.take()?, entrant, token);
        self.view.source = Source::Holder(holder, guard);
        self.view.holder().map(|(holder, _)| holder)
    }

    pub fn set_runner(&self, runner: Runner) {
        if let Source::Holder(holder, guard) = &self.view.source {
            holder.set_runner(*guard, runner);
        }
    }

    /// Makes the part end at `deadline` at the latest, even if its guard lives on. It must be in a
    /// holder.
    pub fn limit_to(&mut self, deadline: Instant) {
        self.view.deadline = Some(self.view.deadline.map_or(deadline, |old| old.min(deadline)));
        self.confirm();
    }

    /// Makes the part end after `limit` unless it is confirmed first. An acquire that waits while
    /// it has a part does this, so that it keeps nothing alive if it is no longer polled.
    pub fn make_provisional(&self, limit: Duration) {
        match &self.view.source {
            Source::Ticket(ticket) => ticket.set_deadline(limit),
            Source::Holder(holder, guard) => {
                let deadline = self.view.now() + limit;
                let deadline = self.view.deadline.map_or(deadline, |own| own.min(deadline));
                holder.set_deadline(*guard, Some(deadline));
            }
        }
    }

    pub fn confirm(&self) {
        match &self.view.source {
            Source::Ticket(ticket) => ticket.clear_deadline(),
            Source::Holder(holder, guard) => holder.set_deadline(*guard, self.view.deadline),
        }
    }

    /// Ends the part. The lock passes to other guards or tasks of this client, or is released.
    pub fn end(mut self) -> Result<Option<Release>, Lost> {
        if let Some(claim) = self.claim.take() {
            return Ok(claim.hand_off()?.map(Release::One));
        }
        self.has_left = true;
        let (holder, guard) = self.view.holder().expect("a part has a claim or a holder");
        let departure = holder.leave(guard);
        // Only the last guard sends a release, so the others must check for a loss here.
        if !departure.was_held {
            return Err(Lost);
        }
        let Some(remains) = departure.remains else {
            return Ok(departure.needs_conversion.then(|| Release::Conversion(holder.clone())));
        };
        let mut holds = remains.loans;
        if holds.is_empty() {
            return Ok(remains.claim.hand_off()?.map(Release::One));
        }
        holds.extend(remains.claim.hand_off()?);
        Ok(Some(Release::Several(holds)))
    }

    /// Makes this a read guard. The part must be in a holder, which lets other clients read too
    /// unless another of its guards writes.
    pub async fn downgrade(&mut self) -> Result<(), LockError> {
        let Source::Holder(holder, guard) = &self.view.source else {
            return Ok(());
        };
        self.view.kind = Kind::Read;
        holder.downgrade(*guard);
        holder.converted().await
    }

    /// Creates or extends a kept hold. The caller commits a new one with [`OwnedTicket::disown`].
    pub async fn keep(mut self, duration: Duration) -> Result<Option<Claim>, LockError> {
        if let Some(claim) = self.take_claim() {
            return claim.keep(Operation::Keep, duration).await.map(Some);
        }
        // Other guards go on using the hold, so keep a second one.
        let (holder, _) = self.view.holder().expect("a part has a claim or a holder");
        if !self.view.is_held() {
            return Err(LockError::Lost);
        }
        let (session, kind) = (&holder.session, self.view.kind);
        let copy = holder.kept_copy().filter(|copy| copy.has_mode_of(kind));
        if let Some(copy) = &copy
            && !copy.may_be_shortened()
            && copy.extend(session, duration).await?
        {
            return Ok(None);
        }
        let hold = match (holder.duplicate(kind).await, copy) {
            // Redisson's format admits no re-entry beside a kept hold.
            (Err(LockError::Deadlock), Some(copy)) if copy.extend(session, duration).await? => {
                return Ok(None);
            }
            (duplicate, _) => duplicate?,
        };
        holder.set_kept_copy(hold.keep(Operation::Keep, duration).await?);
        Ok(Some(Claim::dedicated(hold)))
    }

    /// Turns the hold into a kept one that can be resumed. The caller commits it as for `keep`.
    ///
    /// This client's other guards are known here, and the backend refuses for those of others.
    pub async fn detach(mut self, duration: Duration) -> Result<Claim, LockError> {
        if let Some((holder, _)) = self.view.holder() {
            holder.converted().await?;
        }
        match self.take_claim() {
            Some(claim) => claim.keep(Operation::Detach, duration).await,
            None if self.view.is_held() => Err(OwnedTicket::reentered(self.view.name())),
            None => Err(LockError::Lost),
        }
    }

    /// Takes the claim, unless another guard shares it or it is held in another mode.
    pub fn take_claim(&mut self) -> Option<Claim> {
        match self.view.holder() {
            Some((holder, guard)) => holder.dissolve(guard, self.view.kind.into()),
            None => self.claim.take(),
        }
    }
}

impl Drop for GuardPart {
    fn drop(&mut self) {
        if let Some((holder, guard)) = self.view.holder().filter(|_| !self.has_left) {
            holder.leave(guard);
        }
    }
}

impl Release {
    /// Completes when the lock is available to the next holder, or the backend is unresponsive.
    pub async fn wait(self) -> Result<(), Lost> {
        match self {
            Self::One(hold) => hold.release().await,
            Self::Several(holds) => {
                let releases = runtime::join_all(holds.into_iter().map(OwnedTicket::release));
                // The holder's own hold is the last, and the only one whose loss matters.
                releases.await.pop().unwrap_or(Ok(()))
            }
            Self::Conversion(holder) => {
                let limit = holder.session.config.unavailable_after;
                match Box::pin(timeout(limit, holder.converted())).await {
                    Ok(Err(LockError::Lost)) => Err(Lost),
                    _ => Ok(()),
                }
            }
            Self::Parts(parts) => Self::wait_for_parts(parts).await,
        }
    }

    fn wait_for_parts(parts: Vec<GuardPart>) -> BoxFuture<'static, Result<(), Lost>> {
        let mut outcome = Ok(());
        let mut releases = Vec::new();
        for part in parts {
            match part.end() {
                Ok(release) => releases.extend(release),
                Err(lost) => outcome = Err(lost),
            }
        }
        Box::pin(async move {
            let outcomes = join_all(releases.into_iter().map(Self::wait)).await;
            outcomes.into_iter().fold(outcome, Result::and)
        })
    }
}
