//! Acquiring from the backend as an owner, which may come to hold the lock in the meantime.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep, timeout_at};

use super::strategy::{Acquire, ClaimResult};
use super::table::LockEntry;
use super::{AcquireResult, Reentry};
use crate::engine::lease::owned::Wait;
use crate::engine::local::claim::Claim;
use crate::engine::reentry::owners::OwnerSlot;
use crate::engine::reentry::part::GuardPart;
use crate::engine::reentry::record::Mode;
use crate::engine::session::renewal::renew_one;
use crate::error::LockError;
use crate::owner::Owner;
use crate::protocol::Feature;

/// How long an upgrade waits for caches to release their read locks.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(1);

impl Acquire<'_> {
    pub(super) async fn run_as_owner(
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
            result = self.follow_owner(entry, &slot) => match result {
                Ok(OwnerReentry::Locally(part)) => return Ok(Some(part)),
                Ok(OwnerReentry::ThroughBackend(claim)) => Ok(Some(claim)),
                Err(error) => Err(error),
            },
            result = self.run_strategy(entry, deadline) => result,
            never = entry.owners().watch_holders(entry.session(), &entry.name) => match never {},
        };
        if matches!(result, Err(LockError::Deadlock))
            && Instant::now() < deadline
            && entry.supports(Feature::ContentionEvents)
        {
            result = self.retry_upgrade(entry, deadline).await;
        }
        let Some(claim) = result? else {
            return Ok(None);
        };
        // The backend also grants the upgrade if it has lost the owner's read hold. Renew that hold,
        // so that its guards notice a loss.
        if let Some((holder, Mode::Read)) = slot.find(owner, self.options.kind) {
            let (session, read) = (entry.session(), holder.pin_ticket());
            claim.ticket().set_deadline(self.lease(entry));
            session.with_retry(|_| renew_one(session, &read, None)).await?;
            if !claim.ticket().is_held() {
                return Err(LockError::Lost);
            }
            claim.ticket().clear_deadline();
        }
        Ok(Some(self.part_for(entry, claim)))
    }

    /// Re-enters as soon as another task or client acquires the lock for the same owner.
    async fn follow_owner(
        &self,
        entry: &LockEntry,
        slot: &OwnerSlot,
    ) -> Result<OwnerReentry, LockError> {
        let mut acquired = pin!(slot.acquired.notified());
        let mut should_request = false;
        loop {
            if let Some(found) = self.find(entry)?
                && let Reentry::Entered(part) = self.reenter(entry, found, Instant::now()).await?
            {
                return Ok(OwnerReentry::Locally(part));
            }
            if should_request {
                match self.try_reenter(entry).await {
                    Ok(Some(claim)) => return Ok(OwnerReentry::ThroughBackend(claim)),
                    Ok(None) => {}
                    Err(LockError::Unavailable(_)) => continue,
                    Err(error) => return Err(error),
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
    async fn retry_upgrade(&self, entry: &Arc<LockEntry>, deadline: Instant) -> ClaimResult {
        let wait = Wait::new(
            &entry.waiters,
            deadline.min(Instant::now() + UPGRADE_TIMEOUT),
        );
        let mut placeholder = self.new_ticket_for(entry, None);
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
        self.run_strategy(entry, deadline).boxed().await
    }
}

enum OwnerReentry {
    Locally(GuardPart),
    ThroughBackend(Claim),
}
