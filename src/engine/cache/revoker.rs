//! The writer's side of volume leases: revoking the cache entries of a client that has crashed.
//!
//! A covered hold has a long lease, but its client trusts it only while it holds the volume lease
//! that the ticket names. So when a writer stays in a queue, its client lists the holders, and
//! revokes those whose volume lease is free. No volume lease is acquired twice, so it does not
//! matter how late the revocation arrives.
//!
//! This runs in the background, so a writer that gives up early still clears the way for its retry.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::engine::session::Session;
use crate::engine::session::release::release;
use crate::engine::session::ticket::Ticket;
use crate::protocol::volume::CoveredHold;
use crate::protocol::{
    Backend, BackendError, Kind, Operation, Reply, Request, Result, TicketId, TicketTags,
};
use crate::sync::MutexExt;
use crate::telemetry;

/// How long a write lock waits before the first check. A live cache releases sooner.
const FIRST_CHECK: Duration = Duration::from_millis(20);

/// How often a blocked writer checks. Other locks rarely wait for a cache, and start this late.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Readers and writers behind the head check too, in case that is a released client. Each listing
/// includes the queue, so they check this much less often for each waiter ahead.
const INTERVAL_PER_POSITION: Duration = Duration::from_millis(100);

/// The interval once no covered hold is left. None is granted while a ticket is queued, so this
/// only matters if the backend has dropped the ticket in between.
const CLEAR_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// More covered holds than this are probably being released. They are checked only once their
/// number has not fallen for [`RELEASE_TIME`].
const FEW_HOLDS: usize = 8;
const RELEASE_TIME: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct Revoker {
    state: Mutex<State>,
    rescheduled: Notify,
}

#[derive(Default)]
struct State {
    blocked: BTreeMap<Arc<str>, Blocked>,
    /// When the task looks at `blocked` next. `None` if it is not running.
    next_pass: Option<Instant>,
    revoked_at: Option<Instant>,
}

impl State {
    /// A crashed reader leaves many holds, which a writer of several keys meets one after another.
    fn is_cleaning_up(&self) -> bool {
        self.revoked_at.is_some_and(|revoked_at| revoked_at.elapsed() < CHECK_INTERVAL)
    }
}

struct Blocked {
    /// One of this client's tickets that found the lock held, preferably the head of the queue.
    ticket: Arc<Ticket>,
    is_head: bool,
    /// The time between checks while a covered hold remains.
    interval: Duration,
    since: Instant,
    check_at: Instant,
}

impl Blocked {
    fn was_granted(&self) -> bool {
        self.ticket.was_used() && !self.ticket.is_waiting()
    }
}

impl Revoker {
    /// Schedules a check of the holders, if `reply` shows that caches may be all that is in the way.
    pub fn on_not_granted(
        self: &Arc<Self>,
        session: &Arc<Session>,
        ticket: &Arc<Ticket>,
        reply: Reply,
    ) {
        let kind = ticket.request.kind;
        let waiters_ahead = match (kind, reply) {
            (Kind::Exclusive | Kind::Fair | Kind::Write, Reply::Queued { position: 0 })
            | (Kind::Write, Reply::Busy) => 0,
            (Kind::Read | Kind::Write, Reply::Queued { position }) if position > 0 => position,
            _ => return,
        };
        let is_head = reply == Reply::Queued { position: 0 };
        let interval = CHECK_INTERVAL.min(ticket.request.lease / 4)
            + INTERVAL_PER_POSITION * u32::try_from(waiters_ahead).unwrap_or(u32::MAX);
        let mut state = self.state.lock_unpoisoned();
        let delay = match kind {
            _ if is_head && state.is_cleaning_up() => Duration::ZERO,
            Kind::Write if is_head => FIRST_CHECK,
            _ => interval,
        };
        let mut check_at = Instant::now() + delay;
        match state.blocked.get(&ticket.request.lock) {
            Some(known) if (known.is_head || !is_head) && known.ticket.is_waiting() => return,
            // A series of short waits must not postpone the check forever.
            Some(known) if !known.was_granted() => check_at = check_at.min(known.check_at),
            _ => {}
        }
        let blocked = Blocked {
            ticket: ticket.clone(),
            is_head,
            interval,
            since: Instant::now(),
            check_at,
        };
        state.blocked.insert(ticket.request.lock.clone(), blocked);
        let next_pass = state.next_pass;
        if next_pass.is_some_and(|next_pass| next_pass <= check_at) {
            return;
        }
        state.next_pass = Some(check_at);
        drop(state);
        match next_pass {
            Some(_) => self.rescheduled.notify_one(),
            None => drop(session.tasks.spawn(run(Arc::downgrade(session), self.clone()))),
        }
    }
}

/// Starts the checks that are due, for as long as any lock is blocked.
async fn run(session: Weak<Session>, revoker: Arc<Revoker>) {
    loop {
        let Some(next_pass) = revoker.state.lock_unpoisoned().next_pass else {
            return;
        };
        if timeout_at(next_pass, revoker.rescheduled.notified()).await.is_ok() {
            continue;
        }
        let Some(session) = session.upgrade() else {
            return;
        };
        let (due, has_more) = revoker.pass();
        for lock in due {
            session.tasks.spawn(check(session.clone(), revoker.clone(), lock));
        }
        if !has_more {
            return;
        }
    }
}

impl Revoker {
    fn on_revoking(&self, lock: &str, ticket: &str) {
        let mut state = self.state.lock_unpoisoned();
        let is_first = !state.is_cleaning_up();
        state.revoked_at = Some(Instant::now());
        drop(state);
        if is_first {
            telemetry::cache_revoked(lock, TicketId::parse(ticket).client.as_str());
        }
    }

    /// Returns the locks whose check is due, and whether another pass is scheduled.
    fn pass(&self) -> (Vec<Arc<str>>, bool) {
        let (now, mut due) = (Instant::now(), Vec::new());
        let mut state = self.state.lock_unpoisoned();
        let mut next_pass = now + CHECK_INTERVAL / 4;
        // A write of many keys must not list each of them while their releases are under way.
        let is_new = |it: &Blocked| it.ticket.is_waiting() && now - it.since < CHECK_INTERVAL / 2;
        let is_bulk_write = !state.is_cleaning_up()
            && state.blocked.values().filter(|it| it.is_head && is_new(it)).count() > FEW_HOLDS;
        state.blocked.retain(|lock, blocked| {
            if blocked.was_granted() {
                return false;
            }
            if is_bulk_write && is_new(blocked) && !due.is_empty() {
                blocked.check_at = blocked.check_at.max(now + RELEASE_TIME);
            }
            if blocked.check_at <= now {
                due.push(lock.clone());
                blocked.check_at = now + CLEAR_CHECK_INTERVAL;
            }
            next_pass = next_pass.min(blocked.check_at);
            blocked.check_at <= now + CHECK_INTERVAL || !blocked.ticket.is_ended()
        });
        let has_more = !state.blocked.is_empty();
        state.next_pass = has_more.then(|| next_pass.max(now + FIRST_CHECK));
        (due, has_more)
    }
}

async fn check(session: Arc<Session>, revoker: Arc<Revoker>, lock: Arc<str>) {
    let (lock, started) = (&*lock, Instant::now());
    if session.ensure_open().is_err()
        || revoke_uncovered(&session, &revoker, lock).await == Ok(true)
    {
        return;
    }
    let mut state = revoker.state.lock_unpoisoned();
    if let Some(blocked) = state.blocked.get_mut(lock)
        && !blocked.ticket.is_ended()
    {
        blocked.check_at = blocked.check_at.min(started + blocked.interval);
    }
}

/// Revokes the holds whose volume lease has ended. Returns whether no covered hold is left.
async fn revoke_uncovered(session: &Arc<Session>, revoker: &Revoker, lock: &str) -> Result<bool> {
    let mut holds = covered_holds(session, lock).await?;
    let mut previous_count = usize::MAX;
    let is_cleaning_up = revoker.state.lock_unpoisoned().is_cleaning_up();
    while !is_cleaning_up && holds.len() > FEW_HOLDS && holds.len() < previous_count {
        previous_count = holds.len();
        sleep(RELEASE_TIME).await;
        holds = covered_holds(session, lock).await?;
    }
    let revocations = holds.iter().map(async |CoveredTicket { ticket, volume }| {
        let request = Request::for_ticket(lock, ticket);
        if !has_ended(session, volume).await {
            return false;
        }
        revoker.on_revoking(lock, ticket);
        session.backend.call(Operation::Revoke, &request).await.is_ok()
    });
    Ok(!join_all(revocations).await.contains(&false))
}

struct CoveredTicket {
    ticket: String,
    volume: String,
}

async fn covered_holds(session: &Session, lock: &str) -> Result<Vec<CoveredTicket>> {
    let info = session.backend.inspect_one(lock).await?;
    // A lock that has a waiter is omitted only while its cluster slot migrates.
    let info = info.ok_or_else(|| BackendError::transient("the lock is not listed"))?;
    let holds = info.holders.into_iter().filter_map(|holder| {
        Some(CoveredTicket {
            volume: CoveredHold::parse(lock, &holder.ticket)?.volume,
            ticket: holder.ticket,
        })
    });
    Ok(holds.collect())
}

/// Only a grant proves that a lock is free: a listing can omit one whose cluster slot is migrating.
async fn has_ended(session: &Arc<Session>, volume: &str) -> bool {
    let lease = session.config.lease;
    let probe = session.registry.register(&TicketTags::default(), |id| {
        Request::new(volume.into(), id, Kind::Read, 1, lease)
    });
    let submit = |backend: Arc<dyn Backend>| backend.submit(Operation::TryAcquire, &probe.request);
    let reply = match session.send(session.link.locate_caller(), submit) {
        Ok(reply) => reply.await.ok(),
        Err(_) => None,
    };
    if reply == Some(Reply::Busy) {
        session.registry.unregister(&probe);
    } else {
        release(session, &probe);
    }
    matches!(reply, Some(Reply::Granted(_)))
}
