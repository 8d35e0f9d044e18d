//! Passing a held lock to another process.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::guard::{Guard, PerName};
use super::lock::Lock;
use crate::engine::{Acquire, LockTable, Session};
use crate::error::LockError;
use crate::protocol::{Feature, Kind, Operation, Request};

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
    /// The guard's own lease, if it differed from its client's.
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
    /// it is resumed. The token and lease carry over; an owner and `max_hold` do not.
    ///
    /// # Errors
    ///
    /// * [`LockError::Lost`] if the lock was already lost.
    /// * [`LockError::Refused`] if another guard has re-entered the same hold, or the backend is not
    ///   Redis, PostgreSQL, MySQL or memory. This guard is released.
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
    /// // In a worker process:
    /// let guard = client.resume(&serde_json::from_str(&message)?).await?;
    /// guard.unlock().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn detach(mut self, time: Duration) -> Result<Detached, LockError> {
        self.session().capabilities().require(Feature::Transfer)?;
        let name = self.name().to_owned();
        let direct: Option<_> = self
            .parts
            .drain(..)
            .map(|part| part.into_direct())
            .collect();
        self.parts = direct.ok_or_else(|| {
            LockError::Refused(format!(
                "cannot detach {name:?} while it is re-entered (release the other guards first)"
            ))
        })?;

        let hold = self.parts[0].hold();
        let lease = hold.ticket.request.lease;
        Ok(Detached {
            kind: hold.ticket.request.kind,
            permits: hold.permits(),
            lease_ms: (lease != self.session().config.lease).then_some(lease.as_millis() as u64),
            token: self.token(),
            holds: self
                .keep(time)
                .await?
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
        if self.token <= 0 || !self.holds.iter().all(|hold| hold.ticket.contains("/kept:")) {
            return Err(LockError::Refused(
                "invalid detached lock: expected a handle from Guard::detach".into(),
            ));
        }
        let entries: PerName<_> = self
            .holds
            .iter()
            .map(|hold| table.entry(hold.name.clone()))
            .collect();
        let mut lock = Lock::new(self.kind, entries.clone());
        lock.options.lease = self.lease_ms.map(Duration::from_millis);
        if self.kind.is_semaphore() {
            lock.options.weight = self.permits;
        }
        lock.validate()?;

        // In order, so that of two competing calls one gets every name.
        let acquire = Acquire::new(&lock.options);
        let mut parts = PerName::with_capacity(entries.len());
        let mut unresumed = Unresumed {
            session: &table.session,
            holds: &[],
        };
        for (entry, hold) in entries.iter().zip(&self.holds) {
            parts.push(acquire.resume(entry, &hold.ticket, self.token).await?);
            unresumed.holds = &self.holds[parts.len()..];
        }
        Ok(Guard::new(parts, entries))
    }
}

/// The remaining names of a handle that is partly resumed, and thus cannot be resumed again.
struct Unresumed<'a> {
    session: &'a Arc<Session>,
    holds: &'a [DetachedHold],
}

impl Drop for Unresumed<'_> {
    fn drop(&mut self) {
        for hold in self.holds {
            let (session, request) = (
                self.session.clone(),
                Request::for_ticket(&hold.name, &hold.ticket),
            );
            self.session.runtime.spawn(async move {
                session
                    .with_retry(|backend| backend.call(Operation::Revoke, &request))
                    .await
            });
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
