//! Passing a held lock to another process.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};

use super::guard::{Guard, PerName, commit_kept};
use super::lock::Lock;
use super::validate;
use crate::engine::{
    self, Acquire, Complete, GuardView, KeptName, LockOptions, LockTable, MAX_CONCURRENT_REQUESTS,
};
use crate::error::{LockError, quote};
use crate::protocol::{Feature, Kind, TicketId, TicketTags};
use crate::runtime::with_timers;

/// A held lock without a guard, created by [`Guard::detach`].
///
/// Serialize it, send it to a process that uses the same backend and namespace, and pass it to
/// [`Client::resume`](crate::Client::resume). Treat it as a credential: it suffices to take over
/// the lock.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[must_use = "the lock stays held until this handle is resumed or expires"]
pub struct Detached {
    kind: Kind,
    permits: u32,
    /// `None` in older handles if the guard had its client's lease.
    lease_ms: Option<u64>,
    token: i64,
    holds: Vec<DetachedHold>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct DetachedHold {
    name: String,
    ticket: String,
}

impl Guard {
    /// Detaches the lock from this client, so that another process can resume it without a gap.
    ///
    /// The lock is not renewed while detached, and expires after `time` (at most 24 hours) unless
    /// it is resumed. The token, lease and label carry over, and `max_hold` does not. All names
    /// of a multi-lock get the lease and label of the first. The resumed lock belongs
    /// to the [`Owner`](crate::Owner) that resumes it, if any.
    ///
    /// # Errors
    ///
    /// * [`LockError::Lost`] if the lock was already lost.
    /// * [`LockError::Refused`] if `time` is above 24 hours, the lock has another guard of the same holder,
    ///   in any client, it [combines](Lock::all) different kinds of lock, or the backend is not Redis, PostgreSQL,
    ///   MySQL or memory. This guard is released.
    ///
    /// An [`Owner`](crate::Owner) that has re-entered a caller's lock, even in a multi-lock that then
    /// failed, belongs to that holder until it has released the lock in every client.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future releases the lock.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// let guard = client.lock("export:7").await?;
    /// let message = serde_json::to_string(&guard.detach(Duration::from_secs(60)).await?)?;
    ///
    /// // In a worker process.
    /// # async fn export() -> Result<(), lockwright::LockError> { Ok(()) }
    /// let guard = client.resume(&serde_json::from_str(&message)?).await?;
    /// guard.call_to_completion(|_| export()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn detach(self, time: Duration) -> Result<Detached, LockError> {
        self.session().capabilities().require(Feature::Transfer)?;
        self.ensure_can_keep()?;
        validate::detached_time(time)?;
        let share = |view: &GuardView| (view.kind.limit(), view.kind.permits(view.permits()));
        if !self.status().views().is_sorted_by(|left, right| share(left) == share(right)) {
            return Err(LockError::Refused(format!(
                "cannot detach {}, which combines different kinds of lock (acquire and detach each)",
                quote(self.name())
            )));
        }
        let (view, token) = (self.parts[0].view().clone(), self.token());
        let (permits, lease) = (view.permits(), view.lease());
        // A name is renewed until its request is sent.
        let parts: Vec<_> = self.parts.into_iter().map(|part| part.detach(time)).collect();
        let detach = stream::iter(parts).buffered(MAX_CONCURRENT_REQUESTS).collect::<Vec<_>>();
        let kept = commit_kept(with_timers(pin!(detach)).await.into_iter())?;
        Ok(Detached {
            kind: view.kind,
            permits: view.kind.permits(permits),
            lease_ms: Some(lease.as_millis() as u64),
            token,
            holds: kept
                .iter()
                .map(|request| DetachedHold {
                    name: request.lock.to_string(),
                    ticket: request.kept_ticket().to_string(),
                })
                .collect(),
        })
    }
}

impl Detached {
    pub(crate) async fn resume(&self, table: &Arc<LockTable>) -> Result<Guard, LockError> {
        table.session.capabilities().require(Feature::Transfer)?;
        // Any other ticket would belong to a live guard.
        if self.token <= 0 || !self.holds.iter().all(|hold| TicketId::parse(&hold.ticket).is_kept())
        {
            return Err(LockError::Refused(
                "invalid detached lock: expected a handle from Guard::detach".into(),
            ));
        }
        validate::name_count(self.holds.len())?;
        self.holds.iter().try_for_each(|hold| validate::name(&hold.name))?;
        let names: Vec<_> = self
            .holds
            .iter()
            .map(|hold| KeptName {
                entry: table.entry(hold.name.clone()),
                ticket: hold.ticket.as_str().into(),
            })
            .collect();
        let mut entries: PerName<_> = names.iter().map(|name| name.entry.clone()).collect();
        entries.sort_by(|left, right| left.name.cmp(&right.name));
        let mut lock = Lock::new(self.kind, entries.clone());
        lock.options = LockOptions {
            kind: self.kind,
            weight: if self.kind.is_semaphore() {
                self.permits
            } else {
                1
            },
            lease: self.lease_ms.map(Duration::from_millis),
            tags: TicketTags {
                label: names.first().and_then(|it| TicketTags::of(&it.ticket).label),
                is_fair: self.kind == Kind::Fair,
                is_for_cache: false,
            },
            // The handle does not store these.
            is_dedicated: false,
            max_hold: None,
            on_wait: None,
        };
        lock.validate()?;

        let resume = engine::resume(Acquire::new(&lock.options), &names, self.token);
        let Complete { parts, token } = with_timers(pin!(resume)).await?;
        lock.ensure_admitted()?;
        Ok(Guard::new(parts.into(), entries, token))
    }

    /// Returns the kept ticket, if this is a fair lock on one name, as a leader's is.
    pub(crate) fn fair_ticket(&self) -> Option<&str> {
        match (self.kind, &*self.holds) {
            (Kind::Fair, [hold]) => Some(&hold.ticket),
            _ => None,
        }
    }
}

impl fmt::Debug for Detached {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let names: Vec<_> = self.holds.iter().map(|hold| &hold.name).collect();
        f.debug_struct("Detached")
            .field("names", &names)
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}
