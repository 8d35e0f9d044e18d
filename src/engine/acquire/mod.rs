//! Acquiring one name: re-enter the caller's holder if there is one, and otherwise run a strategy.
//!
//! [`Acquire::find`] is the only place that looks for a holder. What happens inside one is decided
//! by its [record](crate::engine::reentry::record).

pub mod call_probes;
pub mod deadlock;
mod options;
mod owner;
pub mod resources;
mod strategy;
pub mod table;

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until, timeout};

pub use options::LockOptions;
pub use strategy::Acquire;

use super::local::claim::Claim;
use super::reentry::call_stack::CallStack;
use super::reentry::holder::{Entered, Holder, Rejection};
use super::reentry::owners::OwnerSlot;
use super::reentry::part::GuardPart;
use super::reentry::record::{Entrant, GuardId, Mode};
use super::reentry::view::GuardView;
use crate::error::{LockError, quote};
use crate::protocol::Feature;
use table::LockEntry;

/// `Ok(None)` means that the lock was still held by others at the deadline.
pub type AcquireResult = Result<Option<GuardPart>, LockError>;

/// The holder that an acquire can re-enter.
struct Found {
    holder: Arc<Holder>,
    /// The guard of the innermost enclosing call, which may belong to another holder.
    caller: Option<GuardView>,
    owner_slot: Option<Arc<OwnerSlot>>,
}

enum Reentry {
    Entered(GuardPart),
    TimedOut,
    Rejected(Rejection),
}

impl Found {
    fn caller_guard(&self) -> Option<GuardId> {
        let (holder, guard) = self.caller.as_ref()?.holder()?;
        Arc::ptr_eq(holder, &self.holder).then_some(guard)
    }

    /// A re-entry ends with the enclosing `max_hold`.
    fn deadline(&self) -> Option<Instant> {
        self.caller.as_ref()?.deadline
    }
}

impl Acquire<'_> {
    /// The fast path: uses a hold that this client already has, without a request or a timer.
    pub fn try_local(&self, entry: &LockEntry) -> Option<GuardPart> {
        match self.find(entry).ok()? {
            Some(found) => {
                let entered = found.holder.try_enter(self.entrant(&found))?;
                Some(self.reentered(found, entered))
            }
            None => self.try_local_handoff(entry).map(GuardPart::direct),
        }
    }

    /// Returns whether [`try_local`](Self::try_local) could succeed.
    pub fn may_be_local(&self, entry: &LockEntry) -> bool {
        self.allows_local_handoff() || self.is_reentry(entry)
    }

    /// Waits for the lock until `deadline`.
    pub async fn run(&self, entry: &Arc<LockEntry>, deadline: Instant) -> AcquireResult {
        // The less common paths are boxed to keep this future small.
        while let Some(found) = self.find(entry)? {
            match self.reenter(entry, found, deadline).boxed().await? {
                Reentry::Entered(part) => return Ok(Some(part)),
                Reentry::TimedOut => return Ok(None),
                Reentry::Rejected(Rejection::Deadlock) => return Err(LockError::Deadlock),
                Reentry::Rejected(Rejection::Upgrade) => break,
                Reentry::Rejected(Rejection::Outside) => {}
            }
        }
        match &self.owner {
            Some(owner) => self.run_as_owner(entry, owner, deadline).boxed().await,
            None => Ok(self.run_strategy(entry, deadline).await?.map(GuardPart::direct)),
        }
    }

    /// Like [`run`](Self::run), for one name of several.
    pub fn run_boxed<'a>(
        &'a self,
        entry: &'a Arc<LockEntry>,
        deadline: Instant,
    ) -> BoxFuture<'a, AcquireResult> {
        self.run(entry, deadline).boxed()
    }

    /// Wraps a hold that the backend has granted. An owner's hold joins or starts its holder.
    pub fn part_for(&self, entry: &LockEntry, mut claim: Claim) -> GuardPart {
        let Some(owner) = &self.owner else {
            return GuardPart::direct(claim);
        };
        if let Ok(Some(found)) = self.find(entry) {
            match found.holder.adopt(claim, self.entrant(&found)) {
                Ok(entered) => return self.reentered(found, entered),
                Err(rejected) => claim = rejected,
            }
        }
        let mut part = GuardPart::direct(claim);
        if let Some(holder) = part.start_holder(Some(owner), part.view().token) {
            entry.on_holder_started(holder);
            entry.owners().slot(owner).register(holder);
        }
        if let Some(deadline) = self.enclosing(entry).and_then(|(view, _)| view.deadline) {
            part.limit_to(deadline);
        }
        part
    }

    /// Returns whether the caller holds the lock in this client, in any mode.
    pub fn is_reentry(&self, entry: &LockEntry) -> bool {
        !matches!(self.find(entry), Ok(None))
    }

    /// Returns whether the caller holds the lock in this client, in at least the requested mode.
    pub fn is_held_by_caller(&self, entry: &LockEntry) -> bool {
        let (kind, mode) = (self.options.kind, Mode::from(self.options.kind));
        let by_path = CallStack::find(&entry.name, |view, is_held| {
            (is_held && self.is_same_lock(entry, view) && Mode::from(view.kind) >= mode)
                .then_some(())
        });
        let by_owner = |owner| entry.owners().slot(owner).find(owner, kind);
        by_path.is_some()
            || self.owner.as_ref().and_then(by_owner).is_some_and(|(_, held)| held >= mode)
    }

    /// Returns whether the caller's own holds decide the outcome. A further permit needs a request.
    pub fn needs_no_server(&self, entry: &LockEntry) -> bool {
        !self.options.kind.is_semaphore()
            && (self.enclosing(entry).is_some() || self.is_held_by_caller(entry))
    }

    /// Returns the guard of the innermost enclosing call of this lock, and whether it is held.
    pub fn enclosing(&self, entry: &LockEntry) -> Option<(GuardView, bool)> {
        // A second acquire of a semaphore needs a second permit.
        if self.options.kind.is_semaphore() {
            return None;
        }
        CallStack::find(&entry.name, |view, is_held| {
            self.is_same_lock(entry, view).then(|| (view.clone(), is_held))
        })
    }

    /// Looks for the holder of the current owner, and then for that of an enclosing call.
    fn find(&self, entry: &LockEntry) -> Result<Option<Found>, LockError> {
        if entry.supports(Feature::SeparateKinds) {
            self.refuse_other_kind(entry)?;
        }
        let caller = match self.enclosing(entry) {
            Some((_, false)) => return Err(LockError::Lost),
            None if self.owner.is_none() => return Ok(None),
            enclosing => enclosing.map(|(view, _)| view),
        };
        let owner_slot = self.owner.as_ref().map(|owner| entry.owners().slot(owner));
        let of_owner = self.owner.as_ref().and_then(|owner| {
            let (holder, _) = owner_slot.as_ref()?.find(owner, self.options.kind)?;
            Some(holder)
        });
        let holder = of_owner.or_else(|| Some(caller.as_ref()?.holder()?.0.clone()));
        Ok(holder.map(|holder| Found {
            holder,
            caller,
            owner_slot,
        }))
    }

    /// Fails if the caller holds the name as another kind of lock. A request would wait for that hold, and a
    /// re-entry would be invisible to the other library's clients of the requested kind.
    #[cold]
    fn refuse_other_kind(&self, entry: &LockEntry) -> Result<(), LockError> {
        let kind = self.options.kind;
        let by_path = CallStack::find(&entry.name, |view, is_held| {
            let (holder, _) = view.holder()?;
            let is_own = is_held && Arc::ptr_eq(&holder.session, entry.session());
            (is_own && !holder.is_same_lock(kind)).then_some(())
        });
        let by_owner = |owner| entry.owners().slot(owner).holds_other_kind(owner, kind);
        if by_path.is_none() && !self.owner.as_ref().is_some_and(by_owner) {
            return Ok(());
        }
        Err(LockError::Refused(format!(
            "the caller holds {} as another kind of lock, which this backend cannot re-enter \
             (use one kind for each name)",
            quote(&entry.name)
        )))
    }

    async fn reenter(
        &self,
        entry: &LockEntry,
        found: Found,
        deadline: Instant,
    ) -> Result<Reentry, LockError> {
        let outage_limit = entry.session().config.unavailable_after;
        let caller_ended = async {
            match &found.caller {
                Some(caller) => caller.lost().await,
                None => pending().await,
            }
        };
        let timed_out = async {
            if Instant::now() < deadline {
                sleep_until(deadline).await;
            }
            let _ = timeout(outage_limit, found.holder.settled()).await;
        };
        // Once another future of the owner has entered, this one need not wait any longer.
        let poll_again_when_owner_enters = async {
            let Some(slot) = &found.owner_slot else {
                return pending::<Infallible>().await;
            };
            loop {
                slot.acquired.notified().await;
            }
        };
        let entered = tokio::select! {
            biased;
            never = poll_again_when_owner_enters => match never {},
            result = found.holder.enter(self.entrant(&found)) => match result {
                Ok(entered) => entered,
                Err(rejection) => return Ok(Reentry::Rejected(rejection)),
            },
            () = caller_ended => return Ok(Reentry::Rejected(Rejection::Outside)),
            () = timed_out => return Ok(Reentry::TimedOut),
        };
        let (holder, guard, needs_loan) = (found.holder.clone(), entered.guard, entered.needs_loan);
        let part = self.reentered(found, entered);
        if needs_loan {
            part.make_provisional(part.view().lease());
            let unanswered =
                |_| LockError::Unavailable(format!("no reply within {outage_limit:?}"));
            let mut lending = pin!(holder.lend(guard));
            let lent = loop {
                // A server that waits for its holders is not unavailable.
                let has_recovered = entry.session().watch_for_recovery(&entry.name);
                match timeout(outage_limit, &mut lending).await {
                    Err(_) if has_recovered() => {}
                    lent => break lent,
                }
            };
            lent.map_err(unanswered)??;
            part.confirm();
        }
        // A waiter may be admitted after the lock has been lost.
        if part.view().is_held() {
            Ok(Reentry::Entered(part))
        } else {
            Ok(Reentry::Rejected(Rejection::Outside))
        }
    }

    fn entrant<'a>(&'a self, found: &Found) -> Entrant<'a> {
        Entrant {
            mode: self.options.kind.into(),
            owner: self.owner.as_ref(),
            caller: found.caller_guard(),
            deadline: found.deadline(),
        }
    }

    fn reentered(&self, found: Found, entered: Entered) -> GuardPart {
        if let Some(slot) = &found.owner_slot {
            slot.register(&found.holder);
        }
        let deadline = found.deadline();
        GuardPart::reentry(found.holder, entered, self.options.kind, deadline)
    }

    fn is_same_lock(&self, entry: &LockEntry, view: &GuardView) -> bool {
        view.holder().is_some_and(|(holder, _)| {
            Arc::ptr_eq(&holder.session, entry.session()) && holder.is_same_lock(self.options.kind)
        })
    }
}
