//! Renews leases while the client's runtime cannot.
//!
//! The watchdog runs on the client's runtime, so a process whose workers are all blocked loses its
//! locks after a lease, and can be replaced. Whenever the watchdog is late, a task on the background
//! thread takes over two duties, and that task exists only while it has one of them:
//!
//! * It extends a handoff lease to the full one, so that a job that had to queue is no worse off.
//! * It renews every lease while `with_blocking` work runs, because that does not need the workers.

use std::mem;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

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
    duties: Mutex<Duties>,
}

#[derive(Default)]
struct Duties {
    blocking_work: Weak<BlockingWork>,
    /// The holds that may still have their handoff lease.
    handoffs: Vec<Weak<Ticket>>,
    has_task: bool,
}

/// Shared by a client's blocking work.
pub struct BlockingWork;

/// The holds that the task renews if the watchdog is late.
enum Coverage {
    All,
    Handoffs(Vec<Arc<Ticket>>),
}

impl Standby {
    pub(super) fn new() -> Self {
        Self {
            open: OnceLock::new(),
            watchdog_due: Mutex::new(Instant::now()),
            duties: Mutex::default(),
        }
    }

    /// Enables the standby. Only the first call has an effect.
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
    pub fn start(&self, session: &Arc<Session>) -> Arc<BlockingWork> {
        let mut duties = self.duties.lock_unpoisoned();
        let work = duties.blocking_work.upgrade().unwrap_or_else(|| Arc::new(BlockingWork));
        duties.blocking_work = Arc::downgrade(&work);
        if self.open.get().is_some() {
            duties.ensure_task(session);
        }
        work
    }

    /// Makes sure that a hold with a short lease gets its full one, whatever the runtime does.
    pub fn watch_handoff(&self, session: &Arc<Session>, ticket: &Arc<Ticket>) {
        // A cache that loses a hold only discards its value.
        if self.open.get().is_some() && !ticket.is_for_cache() {
            let mut duties = self.duties.lock_unpoisoned();
            duties.handoffs.push(Arc::downgrade(ticket));
            duties.ensure_task(session);
        }
    }

    /// Forgets the handoffs that need nothing more. If no duty is left, it returns `None`, and the task must end.
    fn review_duties(&self) -> Option<Coverage> {
        // Acquires must not wait while the tickets are examined.
        let handoffs = mem::take(&mut self.duties.lock_unpoisoned().handoffs);
        let is_pending = |ticket: &Arc<Ticket>| ticket.is_held() && ticket.lacks_full_lease();
        let pending = Vec::from_iter(handoffs.iter().filter_map(Weak::upgrade).filter(is_pending));
        let mut duties = self.duties.lock_unpoisoned();
        duties.handoffs.extend(pending.iter().map(Arc::downgrade));
        if duties.blocking_work.strong_count() > 0 {
            return Some(Coverage::All);
        }
        duties.has_task = !duties.handoffs.is_empty();
        duties.has_task.then_some(Coverage::Handoffs(pending))
    }
}

impl Duties {
    fn ensure_task(&mut self, session: &Arc<Session>) {
        if !mem::replace(&mut self.has_task, true) {
            runtime::background().spawn(stand_by(Arc::downgrade(session)));
        }
    }
}

async fn stand_by(session: Weak<Session>) -> Option<()> {
    let (mut backend, mut checked_at) = (None, Instant::now());
    loop {
        sleep(CHECK_INTERVAL).await;
        let session = session.upgrade().filter(|it| !it.shutdown.is_closed())?;
        let coverage = session.standby.review_duties()?;
        if session.standby.watchdog_due.lock_unpoisoned().elapsed() < TOLERATED_DELAY {
            continue;
        }
        session.renewals.deadlines().enforce();
        // A blocked runtime cannot release cached values, so writers must be able to revoke them.
        let is_renewable = |it: &Ticket| it.is_in_use() && !it.is_volume() && !it.is_overdue();
        let mut holds = match coverage {
            Coverage::All => session.registry.filter(is_renewable),
            Coverage::Handoffs(holds) => holds.into_iter().filter(|it| is_renewable(it)).collect(),
        };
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
