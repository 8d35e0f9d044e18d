//! The entry points for acquiring one name: re-enter if possible, otherwise run the strategy.
//!
//! A lock is re-entered, without a request, if the current owner holds it in this client or an
//! enclosing `with` holds it. An owner's hold in another client is re-entered through the backend.

pub mod call_path;
pub mod guard_part;
pub mod owners;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use self::call_path::CallPath;
use self::guard_part::{GuardPart, Level};
use self::owners::OwnerSlot;
use crate::engine::lease::hold::Wait;
use crate::engine::local::acquire::{Acquire, AcquireResult, Role};
use crate::engine::local::claim::Claim;
use crate::engine::local::table::LockEntry;
use crate::error::LockError;
use crate::owner::Owner;
use crate::protocol::{Feature, Kind};

/// How long an upgrade waits for caches to release their read locks.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(1);

impl Acquire<'_> {
    /// The fast path: uses a hold that this client already has, without a request or a timer.
    pub fn try_local(&self, entry: &LockEntry) -> Option<GuardPart> {
        if let Some(part) = self.reenter_as_owner(entry) {
            return Some(part);
        }
        match self.enclosing_level(entry) {
            Some(level)
                if self.needs_own_hold(entry, &level)
                    || self.is_upgrade_of(&level)
                    || !level.view.is_held() =>
            {
                None
            }
            Some(level) => {
                let part = level.try_enter(self.options.kind, self.options.max_hold)?;
                Some(self.activate(entry, part))
            }
            None => self.try_local_handoff(entry),
        }
    }

    /// Waits for the lock until `deadline`.
    pub async fn run(&self, entry: &Arc<LockEntry>, deadline: Instant) -> AcquireResult {
        if let Some(part) = self.reenter_as_owner(entry) {
            return Ok(Some(part));
        }
        // The less common paths are boxed to keep this future small.
        let part = match (self.enclosing_level(entry), &self.owner) {
            (Some(level), _)
                if !self.is_upgrade_of(&level) && !self.needs_own_hold(entry, &level) =>
            {
                Box::pin(self.wait_for_siblings(&level, deadline)).await?
            }
            (Some(level), _) if !self.is_owner_of(&level) => return Err(LockError::Deadlock),
            (_, Some(owner)) => return Box::pin(self.run_as_owner(entry, owner, deadline)).await,
            (_, None) => self.run_strategy(entry, deadline).await?,
        };
        Ok(part.map(|part| self.finish(entry, part)))
    }

    /// Takes over the hold of `kept_ticket`.
    pub async fn resume(
        &self,
        entry: &Arc<LockEntry>,
        kept_ticket: &str,
        token: i64,
    ) -> Result<GuardPart, LockError> {
        let mut hold = self.new_hold_for(entry, None);
        hold.take_over(kept_ticket, token).await?;
        let claim = Claim::dedicated(hold);
        entry.on_acquired(&claim);
        Ok(self.activate(entry, GuardPart::Direct(claim)))
    }

    /// Returns whether the caller holds the lock in this client.
    pub fn is_reentry(&self, entry: &LockEntry) -> bool {
        self.enclosing_level(entry).is_some() || self.reenter_as_owner(entry).is_some()
    }

    /// Starts a new hold's `max_hold` timer, and lets the owner's other tasks re-enter it.
    pub(in crate::engine) fn activate(&self, entry: &LockEntry, part: GuardPart) -> GuardPart {
        if let (GuardPart::Direct(claim), Some(limit)) = (&part, self.options.max_hold) {
            claim.hold().limit_to(limit);
        }
        let Some(owner) = &self.owner else {
            return part;
        };
        let level = part.into_level();
        entry.owners().slot(owner).register(&level);
        GuardPart::Reentrant(level)
    }

    fn finish(&self, entry: &LockEntry, part: GuardPart) -> GuardPart {
        match self.role {
            Role::Standalone => self.activate(entry, part),
            Role::PartOfMultiLock => part,
        }
    }

    pub(in crate::engine) fn enclosing_level(&self, entry: &LockEntry) -> Option<Arc<Level>> {
        let client_id = &entry.session().config.client_id;
        CallPath::find(|level| {
            let request = &level.view.ticket.request;
            request.lock == entry.name
                && request.ticket.starts_with(client_id)
                && self.is_same_lock(entry, level)
        })
    }

    fn reenter_as_owner(&self, entry: &LockEntry) -> Option<GuardPart> {
        let owner = self.owner.as_ref()?;
        let level = entry.owners().slot(owner).find(|level| {
            self.is_same_lock(entry, level)
                && !self.is_upgrade_of(level)
                && !self.needs_own_hold(entry, level)
        })?;
        Some(level.share(self.options.max_hold))
    }

    /// An owner's read inside a write, and any of its guards with a deadline, must be able to end
    /// separately from its other guards. That takes a second hold, if the backend grants one.
    fn needs_own_hold(&self, entry: &LockEntry, level: &Level) -> bool {
        let is_downgrade = self.options.kind == Kind::Read && level.kind != Kind::Read;
        self.owner.is_some()
            && (is_downgrade
                || self.options.max_hold.is_some()
                || level.view.ticket.until_deadline().is_some())
            && entry.supports(Feature::RemoteReentry)
            && self.is_owner_of(level)
    }

    fn is_same_lock(&self, entry: &LockEntry, level: &Level) -> bool {
        let (held, requested) = (level.kind, self.options.kind);
        !held.is_semaphore()
            && !requested.is_semaphore()
            && (held.is_read_write() == requested.is_read_write()
                || !entry.supports(Feature::IndependentRwLocks))
    }

    fn is_upgrade_of(&self, level: &Level) -> bool {
        level.kind == Kind::Read && self.options.kind != Kind::Read
    }

    /// Returns whether the backend knows the level's hold as the current owner's.
    fn is_owner_of(&self, level: &Level) -> bool {
        self.owner
            .as_ref()
            .is_some_and(|owner| level.view.ticket.request.owner == Some(owner.encoded()))
    }

    async fn wait_for_siblings(&self, level: &Arc<Level>, deadline: Instant) -> AcquireResult {
        tokio::select! {
            biased;
            () = level.view.lost() => Err(LockError::Lost),
            part = level.enter(self.options.kind, self.options.max_hold) => Ok(Some(part)),
            () = sleep_until(deadline) => Ok(None),
        }
    }

    async fn run_as_owner(
        &self,
        entry: &Arc<LockEntry>,
        owner: &Owner,
        deadline: Instant,
    ) -> AcquireResult {
        let slot = entry.owners().slot(owner);
        let _requesting = if entry.supports(Feature::RemoteReentry) {
            None
        } else {
            let Ok(guard) = timeout_at(deadline, slot.requesting.lock()).await else {
                return Ok(None);
            };
            Some(guard)
        };
        let mut result = tokio::select! {
            biased;
            result = self.reenter_when_owner_acquires(entry, &slot) => result,
            result = self.run_strategy(entry, deadline) => result,
            never = entry.owners().watch_holders(entry.session(), &entry.name) => match never {},
        };
        if matches!(result, Err(LockError::Deadlock))
            && Instant::now() < deadline
            && entry.supports(Feature::ContentionEvents)
        {
            result = self.retry_upgrade(entry, deadline).await;
        }
        Ok(result?.map(|part| self.finish(entry, part)))
    }

    /// Re-enters as soon as another task or client acquires the lock for the same owner.
    async fn reenter_when_owner_acquires(
        &self,
        entry: &LockEntry,
        slot: &OwnerSlot,
    ) -> AcquireResult {
        let mut acquired = pin!(slot.acquired.notified());
        let mut should_request = false;
        loop {
            if let Some(part) = self.reenter_as_owner(entry) {
                return Ok(Some(part));
            }
            if should_request {
                match self.try_reenter(entry).await {
                    Ok(None) => {}
                    Err(LockError::Unavailable(_)) => continue,
                    result => return result,
                }
            }
            acquired.as_mut().await;
            acquired.set(slot.acquired.notified());
            should_request = true;
        }
    }

    /// Retries an upgrade that other readers prevented, since they may only be idle caches.
    ///
    /// The backend never queues an upgrade, so an ownerless ticket queues in its place to make the
    /// caches release.
    async fn retry_upgrade(&self, entry: &Arc<LockEntry>, deadline: Instant) -> AcquireResult {
        let wait = Wait::new(
            &entry.waiters,
            deadline.min(Instant::now() + UPGRADE_TIMEOUT),
        );
        let mut placeholder = self.new_hold_for(entry, None);
        let retries = async {
            let mut delay = Duration::from_millis(1);
            loop {
                sleep(delay).await;
                match self.try_reenter(entry).await {
                    Ok(None) | Err(LockError::Deadlock) => {
                        delay = (delay * 2).min(UPGRADE_TIMEOUT / 10)
                    }
                    result => return result,
                }
            }
        };
        tokio::select! {
            biased;
            result = retries => return result,
            result = placeholder.acquire(&wait) => result?.ok_or(LockError::Deadlock)?,
        };
        // Every read has ended, including the owner's, so this is no longer an upgrade.
        drop(placeholder);
        Box::pin(self.run_strategy(entry, deadline)).await
    }
}
