//! Renews leases for `with_blocking` work while the client's runtime cannot.
//!
//! The watchdog runs on the client's runtime, so a process whose workers are all blocked loses its
//! locks and can be replaced. Work on the blocking pool does not need those workers. For as long as
//! it runs, a task on the background thread takes over whenever the watchdog is late.

use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::Session;
use super::recovery::{fall_back, reclaim};
use super::renewal::renew_through;
use super::ticket::Ticket;
use crate::protocol::Backend;
use crate::protocol::timing::WATCHDOG_INTERVAL;
use crate::runtime::{self, join_all};
use crate::sync::MutexExt;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How late the watchdog may be. With the shortest lease, this leaves time to connect.
const TOLERATED_DELAY: Duration = Duration::from_millis(200);

/// Returns a backend that works without the client's runtime. It is called on the background thread.
pub type OpenStandby = Arc<dyn Fn() -> Option<Arc<dyn Backend>> + Send + Sync>;

pub struct Standby {
    open: OnceLock<OpenStandby>,
    watchdog_due: Mutex<Instant>,
    task: Mutex<Weak<StandbyTask>>,
}

/// Shared by a client's blocking work. Dropping it stops the task and closes its connection.
pub struct StandbyTask(AbortHandle);

impl Standby {
    pub(super) fn new() -> Self {
        Self {
            open: OnceLock::new(),
            watchdog_due: Mutex::new(Instant::now()),
            task: Mutex::default(),
        }
    }

    /// Enables [`start`](Self::start). Only the first call has an effect.
    pub fn enable(&self, open: OpenStandby) {
        let _ = self.open.set(open);
    }

    pub(super) fn opener(&self) -> Option<&OpenStandby> {
        self.open.get()
    }

    pub fn expect_watchdog_within(&self, period: Duration) {
        *self.watchdog_due.lock_unpoisoned() = Instant::now() + period;
    }

    /// Keeps the client's leases renewed, whatever its runtime does, until the result is dropped.
    pub fn start(&self, session: &Arc<Session>) -> Option<Arc<StandbyTask>> {
        self.open.get()?;
        let mut shared = self.task.lock_unpoisoned();
        let task = shared.upgrade().unwrap_or_else(|| {
            let task = runtime::background().spawn(stand_by(session.clone()));
            Arc::new(StandbyTask(task.abort_handle()))
        });
        *shared = Arc::downgrade(&task);
        Some(task)
    }
}

impl Drop for StandbyTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn stand_by(session: Arc<Session>) {
    let (mut backend, mut checked_at) = (None, Instant::now());
    while !session.shutdown.is_closed() {
        sleep(CHECK_INTERVAL).await;
        if session.standby.watchdog_due.lock_unpoisoned().elapsed() < TOLERATED_DELAY {
            continue;
        }
        session.renewals.deadlines().enforce();
        // A blocked runtime cannot release cached values, so writers must be able to revoke them.
        let mut holds = session
            .registry
            .filter(|it| it.is_in_use() && !it.is_volume() && !it.is_overdue());
        if backend.is_none() && !holds.is_empty() {
            backend = connect(&session).await;
        }
        let Some(backend) = backend.as_deref() else {
            continue;
        };
        if checked_at.elapsed() >= WATCHDOG_INTERVAL {
            checked_at = Instant::now();
            backend.check_health();
        }
        // This backend's events go nowhere, so it is asked whether its server has been replaced, or lost data.
        fall_back(backend, holds.clone());
        let is_at_risk =
            |it: &&Arc<Ticket>| !it.is_for_cache() && backend.is_recovering(&it.request.lock);
        let at_risk = Vec::from_iter(holds.iter().filter(is_at_risk).cloned());
        join_all(at_risk.into_iter().map(|ticket| reclaim(backend, &session, ticket))).await;
        // This includes the holds that the watchdog is renewing: it may be stuck in the blocked runtime.
        holds.retain(|ticket| ticket.time_to_renewal() == Some(Duration::ZERO));
        renew_through(backend, &session, holds).await;
    }
}

async fn connect(session: &Session) -> Option<Arc<dyn Backend>> {
    let backend = session.standby.open.get()?()?;
    // The first ping detects what the server supports. The renewals report any failure.
    let _ = backend.ping(&session.config.client_id).await;
    Some(backend)
}
