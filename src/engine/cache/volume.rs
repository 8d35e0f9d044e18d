//! The reader's side of volume leases (Yin, Alvisi, Dahlin and Lin, 1999).
//!
//! Renewing every entry's hold would cost the backend clients times keys. Instead, the holds get a
//! long lease, and are trusted only while one short lease, the volume lease, is held as well. After
//! a crash that lease ends, and [a writer revokes the holds](super::blocked).
//!
//! * The volume lease is held before a ticket names it, and is never acquired again.
//! * A covered ticket never queues, so a crash cannot leave a waiter with a long lease behind.
//! * When the volume lease ends, as in an outage, its holds *lapse*: they stay on the backend, but are
//!   no longer trusted. One that still exists once a new hold is granted shows that nothing was written.
//!
//! A backend that takes seconds to answer cannot renew the short lease in time. So the replacement of
//! a volume lease starts with the client's lease, and has that until the first prompt reply. A late
//! reply cannot revive the old one instead: a writer's listing may have missed the uncommitted renewal.
//!
//! # The rules of the protocol
//!
//! The reader:
//!
//! 1. Acquires the volume lease before a ticket names it, and never acquires that name again. On a
//!    cluster it has one per shard, with an `<n>` that puts it beside the keys that it covers.
//! 2. Acquires a covered hold only with `try`. If that is busy, it queues with an ordinary ticket,
//!    and tries again once that is granted. Without a volume lease, it keeps the ordinary hold.
//! 3. Stops using a covered hold when either lease ends locally, and releases it on `wanted`.
//! 4. Renews a covered hold before its lease ends, and before its first use after a reconnect. A
//!    writer that queued meanwhile repeats `wanted` with each recheck. On MySQL the writer does not
//!    repeat `wanted`, so the reader renews all its holds.
//! 5. Keeps a hold whose volume lease has ended, but never uses it again. At the next lookup it
//!    acquires a new hold, and then renews the old one. If that is granted with no higher token
//!    than before, nothing was written, and the value is reused. A running load continues under the
//!    same condition.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tokio::time::Instant;

use super::timing::REFUSAL_TIME;
use crate::engine::lease::owned::OwnedTicket;
use crate::engine::session::Session;
use crate::engine::session::renewal::confirm;
use crate::engine::session::retry::RETRY_DELAY;
use crate::engine::session::ticket::{Role, SharedDeadline, Ticket};
use crate::engine::session::window::Priority;
use crate::owner::Owner;
use crate::protocol::volume;
use crate::protocol::{BackendError, Feature, Kind, Request, Result, TicketTags};
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// How many names are tried to find one on a given shard.
const MAX_CANDIDATES: usize = 10_000;

static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);

/// The volume leases that a client's caches share: one for each length and shard, so that a failed
/// shard affects only its own keys. They are released with the last cache.
#[derive(Default)]
pub struct Volumes {
    volumes: Mutex<Vec<Volume>>,
}

/// For how long a cache's holds outlast a crash.
#[derive(Clone, Copy, PartialEq)]
pub struct CacheLease {
    pub usual: Duration,
    /// The length of a volume lease while the backend is slow.
    pub longest: Duration,
}

pub struct CoveredRead<'a> {
    pub lock: &'a Arc<str>,
    /// What listings show as the cache's name. `lock` starts with it.
    pub cache: &'a str,
    pub owner: Option<&'a Owner>,
    pub volume_lease: CacheLease,
    /// The hold's own lease, for which it lasts unless a waiter revokes it.
    pub lease: Duration,
    pub priority: Priority,
}

/// The result of one attempt to acquire a covered hold.
#[allow(clippy::large_enum_variant, reason = "it is never stored")]
pub enum Covered {
    Granted(OwnedTicket),
    Busy,
    /// The backend has refused a request, or no volume lease can cover this hold.
    Unavailable,
}

#[derive(Clone)]
struct Volume {
    number: u64,
    name: Arc<str>,
    lease: CacheLease,
    hold: Shared<BoxFuture<'static, Result<Arc<OwnedTicket>, Failure>>>,
}

struct HeldVolume {
    number: u64,
    ticket: Arc<Ticket>,
}

#[derive(Clone)]
struct Failure {
    error: Option<BackendError>,
    retry_at: Instant,
}

impl Volumes {
    /// Makes one attempt to read-lock a name under a volume lease. `role` receives that lease.
    ///
    /// Only transient errors are returned.
    pub async fn try_read(
        &self,
        session: &Arc<Session>,
        read: CoveredRead<'_>,
        role: impl Fn(Option<Arc<Ticket>>) -> Role,
    ) -> Result<Covered> {
        match self.attempt(session, &read, role).await {
            Err(BackendError::Permanent(_)) => Ok(Covered::Unavailable),
            result => result,
        }
    }

    async fn attempt(
        &self,
        session: &Arc<Session>,
        read: &CoveredRead<'_>,
        role: impl Fn(Option<Arc<Ticket>>) -> Role,
    ) -> Result<Covered> {
        while let Some(volume) = self.held_volume(session, read).await? {
            let request = read.request(session.clone(), role(Some(volume.ticket.clone())), volume);
            let Some(sent) = session.in_window(read.lock, read.priority, request).await? else {
                continue;
            };
            return Ok(match sent.claim_attempt().await? {
                Some(hold) if hold.ticket.is_held() => Covered::Granted(hold),
                Some(_) => Covered::Unavailable,
                None => Covered::Busy,
            });
        }
        Ok(Covered::Unavailable)
    }

    /// Returns the volume lease that can cover `read`.
    async fn held_volume(
        &self,
        session: &Arc<Session>,
        read: &CoveredRead<'_>,
    ) -> Result<Option<HeldVolume>> {
        let has_own_leases = session.capabilities().supports(Feature::PerLockLeases);
        if !has_own_leases || read.volume_lease.usual >= read.lease {
            return Ok(None);
        }
        loop {
            let Some(Volume { number, hold, .. }) =
                self.volume_for(session, read.lock, read.volume_lease)
            else {
                return Ok(None);
            };
            let ticket = match hold.await {
                Ok(hold) => hold.ticket.clone(),
                Err(failure) => return failure.error.map_or(Ok(None), Err),
            };
            if !ticket.needs_revalidation() {
                return Ok(ticket.is_held().then_some(HeldVolume { number, ticket }));
            }
            // If the server has restarted, the load would lose its lock at the next renewal.
            confirm(session, &ticket, read.priority).await?;
        }
    }

    fn volume_for(&self, session: &Arc<Session>, lock: &str, lease: CacheLease) -> Option<Volume> {
        let is_beside_lock = |name: &str| session.backend.is_same_shard(name, lock);
        let mut volumes = self.volumes.lock_unpoisoned();
        let fits = |volume: &Volume| volume.lease == lease && is_beside_lock(&volume.name);
        let has_ended = volumes.extract_if(.., |it| it.is_over() && fits(it)).count() > 0;
        let known = volumes.iter().find(|it| fits(it));
        if let Some(volume) = known {
            return Some(volume.clone());
        }
        let (number, name) = (0..MAX_CANDIDATES)
            .map(|_| NEXT_NUMBER.fetch_add(1, Relaxed))
            .map(|number| (number, volume::lock_name(&session.config.client_id, number)))
            .find(|(_, name)| is_beside_lock(name))?;
        let name = Arc::<str>::from(name);
        // In a task, so that an impatient caller leaves the lease to the next one.
        let initial = if has_ended {
            lease.longest
        } else {
            lease.usual
        };
        let hold = acquire(session.clone(), name.clone(), initial, lease.usual);
        let task = session.tasks.spawn_with_output(hold);
        volumes.push(Volume {
            number,
            name,
            lease,
            hold: task
                .map(|result| result.unwrap_or_else(|_| Err(Failure::new(None))))
                .boxed()
                .shared(),
        });
        volumes.last().cloned()
    }
}

impl CoveredRead<'_> {
    /// Returns the request for the window. It sends nothing if `volume` is no longer trusted by then.
    fn request(
        &self,
        session: Arc<Session>,
        role: Role,
        volume: HeldVolume,
    ) -> impl Future<Output = Result<Option<OwnedTicket>>> + use<> {
        let (lock, cache_length, lease) = (self.lock.clone(), self.cache.len(), self.lease);
        let owner = self.owner.map(Owner::encoded);
        async move {
            if !volume.ticket.is_held() || volume.ticket.needs_revalidation() {
                return Ok(None);
            }
            let ticket = session.registry.register(&TicketTags::default(), |id| {
                let id = volume::covered_ticket(&id, &lock[..cache_length], volume.number);
                Request {
                    owner,
                    ..Request::new(lock, id.into(), Kind::Read, 1, lease)
                }
            });
            ticket.set_role(role);
            OwnedTicket::new(session, ticket).send_attempt().await.map(Some)
        }
    }
}

impl Failure {
    fn new(error: Option<BackendError>) -> Self {
        let delay = match error {
            Some(BackendError::Permanent(_)) => REFUSAL_TIME,
            Some(BackendError::Transient(_)) => RETRY_DELAY,
            None => Duration::ZERO,
        };
        Self {
            error,
            retry_at: Instant::now() + delay,
        }
    }
}

impl Volume {
    fn is_over(&self) -> bool {
        match self.hold.peek() {
            Some(Ok(hold)) => !hold.ticket.is_held(),
            Some(Err(failure)) => failure.retry_at <= Instant::now(),
            None => false,
        }
    }
}

async fn acquire(
    session: Arc<Session>,
    name: Arc<str>,
    lease: Duration,
    usual_lease: Duration,
) -> Result<Arc<OwnedTicket>, Failure> {
    let ticket = session.register(
        name.clone(),
        Kind::Exclusive,
        1,
        None,
        lease,
        &TicketTags::default(),
    );
    session.renewals.keep_pace_with(usual_lease);
    ticket.set_role(Role::Volume {
        usual_lease,
        deadline: SharedDeadline::new(ticket.now()),
    });
    // Its round trip is the first that the window learns.
    let attempt = OwnedTicket::new(session.clone(), ticket).attempt();
    match session.in_window(&name, Priority::Immediate, attempt).await {
        Ok(Some(hold)) => {
            hold.ticket.move_to_background();
            Ok(Arc::new(hold))
        }
        result => Err(Failure::new(result.err())),
    }
}
