//! Sending renewals and applying their replies. The watchdog decides when.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Session;
use super::deadlines::Deadlines;
use super::release::{release, yield_to_waiter};
use super::retry::RETRY_DELAY;
use super::ticket::{PinnedTicket, Ticket};
use super::window::{Job, Priority};
use crate::clock::Clock;
use crate::error::LossReason;
use crate::protocol::timing::{EARLY_RENEWAL_DELAY, GATE};
use crate::protocol::{Backend, Grant, Operation, Reply, Request, Result, TokenHint, log_name};
use crate::runtime::sort_by_key;

const MAX_CONCURRENT_BATCHES: usize = 1000;

/// What the watchdog has to know, apart from the tickets.
pub struct Renewals {
    /// The shortest lease requested so far.
    shortest_lease: watch::Sender<Duration>,
    early: UnboundedSender<EarlyRenewal>,
    deadlines: Arc<Deadlines>,
}

/// A hold whose short initial lease the watchdog extends at `due`.
pub struct EarlyRenewal {
    pub ticket: Weak<Ticket>,
    pub due: Instant,
}

impl Renewals {
    pub(super) fn new(lease: Duration, clock: Clock) -> (Self, UnboundedReceiver<EarlyRenewal>) {
        let (early, receiver) = unbounded_channel();
        let renewals = Self {
            shortest_lease: watch::Sender::new(lease),
            early,
            deadlines: Deadlines::new(clock),
        };
        (renewals, receiver)
    }

    /// Makes the watchdog run often enough for `lease`, from now on.
    pub fn keep_pace_with(&self, lease: Duration) {
        self.shortest_lease.send_if_modified(|shortest| {
            let is_shorter = lease < *shortest;
            *shortest = lease.min(*shortest);
            is_shorter
        });
    }

    pub fn watch_shortest_lease(&self) -> watch::Receiver<Duration> {
        self.shortest_lease.subscribe()
    }

    pub fn schedule_early(&self, ticket: &Arc<Ticket>) {
        // Fails only if the client is closed.
        let _ = self.early.send(EarlyRenewal {
            ticket: Arc::downgrade(ticket),
            due: Instant::now() + EARLY_RENEWAL_DELAY,
        });
    }

    pub fn deadlines(&self) -> &Arc<Deadlines> {
        &self.deadlines
    }
}

/// Renews `tickets` once and applies the replies.
pub async fn renew(session: Arc<Session>, tickets: Vec<Arc<Ticket>>) {
    renew_through(&*session.backend, &session, tickets).await;
}

/// Renews [idle entries](Ticket::is_idle_entry) through the window, unless that is under way.
pub fn renew_entries(session: &Arc<Session>, mut entries: Vec<Arc<Ticket>>) {
    entries.retain(|entry| entry.begin_renewal());
    // A backend with several shards has batches of one.
    for batch in entries.chunks(session.capabilities().renewal_batch_size) {
        let owner = session.clone();
        let mut due = Vec::from_iter(batch.iter().map(|it| (it.request.lease, it.clone())));
        let job = Job::new(batch.len() as u32, |admission| async move {
            due.retain(|(_, entry)| !entry.is_ended());
            if admission.is_ok() && !due.is_empty() {
                return renew_batch(&*owner.backend, &owner, &due).await;
            }
            due.iter().for_each(|(_, entry)| entry.end_renewal());
            admission
        });
        session.in_background(&batch[0].request.lock, Priority::Background, job);
    }
}

pub(super) async fn renew_through(
    backend: &dyn Backend,
    session: &Arc<Session>,
    tickets: Vec<Arc<Ticket>>,
) {
    let batch_size = session.capabilities().renewal_batch_size;
    let mut tickets = Vec::from_iter(tickets.into_iter().map(|it| (it.current_lease(), it)));
    sort_by_key(&mut tickets, |(lease, _)| *lease);
    let batches: Vec<_> = tickets
        .chunk_by(|(left, _), (right, _)| left == right)
        .flat_map(|same_lease| same_lease.chunks(batch_size))
        .collect();
    stream::iter(batches)
        .for_each_concurrent(MAX_CONCURRENT_BATCHES, |batch| {
            renew_batch(backend, session, batch).map(drop)
        })
        .await;
}

/// Returns the first error.
async fn renew_batch(
    backend: &dyn Backend,
    session: &Arc<Session>,
    tickets: &[(Duration, Arc<Ticket>)],
) -> Result<()> {
    let request = |(lease, ticket): &(Duration, Arc<Ticket>)| Request {
        lease: *lease,
        ..ticket.request.clone()
    };
    let requests: Vec<_> = tickets.iter().map(request).collect();
    let sent_at = tickets[0].1.now();
    let replies = backend.renew_batch(&requests).await;
    let first_error = replies.iter().find_map(|reply| reply.clone().err());
    for ((_, ticket), reply) in tickets.iter().zip(replies) {
        ticket.end_renewal();
        match reply {
            Ok(reply) => apply_renewal(backend, session, ticket, reply, sent_at),
            // The hold is about to be reclaimed.
            Err(error) if error.is_recovering() => {}
            // The next pass retries, until the lease expires.
            Err(error) if ticket.is_held() && ticket.volume().is_none() => {
                let lock = &ticket.request.lock;
                let name = || {
                    let tickets = session.registry.filter(|_| true);
                    log_name::of(lock, tickets.iter().map(|it| &it.request))
                };
                session.failures.renewal_failed(lock, name, &error)
            }
            Err(_) => {}
        }
    }
    first_error.map_or(Ok(()), Err)
}

pub fn apply_renewal(
    backend: &dyn Backend,
    session: &Arc<Session>,
    ticket: &Arc<Ticket>,
    reply: Reply,
    sent_at: Instant,
) {
    match reply {
        Reply::Granted(_) if ticket.is_ended() && !ticket.may_be_kept() => {
            session.tasks.spawn(release_again(session.clone(), ticket.clone()));
        }
        Reply::Granted(grant) => {
            extend(backend, ticket, grant, sent_at);
            // Until the backend has shortened the lease too, a crash would delay writers for longer.
            if ticket.is_volume() && ticket.current_lease() < grant.lease {
                session.renewals.schedule_early(ticket);
            }
            yield_to_waiter(session, ticket);
        }
        // The reply may describe the time before the grant, so only another renewal can tell.
        _ if session.capabilities().acquires_in_steps && ticket.was_granted_after(sent_at) => {
            session.tasks.spawn(renew(session.clone(), vec![ticket.clone()]));
        }
        _ => {
            ticket.on_not_held(sent_at);
            // Redlock's remaining votes, or a queue entry from a snapshot, would block others for as long as
            // the lost guard exists. A cache releases a lost entry by itself.
            if ticket.loss_reason() == Some(LossReason::Forgotten)
                && !ticket.may_be_kept()
                && !ticket.is_for_cache()
            {
                release(session, ticket);
            }
        }
    }
}

/// Gives a hold the lease that `backend` has granted, unless a replaced primary could give it to a rival.
/// Nobody renews it there any longer.
pub(in crate::engine) fn extend(
    backend: &dyn Backend,
    ticket: &Ticket,
    grant: Grant,
    sent_at: Instant,
) {
    // In this order, a pause between the two cannot hide the old primary.
    let time_left = match ticket.lease_left() < GATE {
        true => backend.time_left_to_old_primary(&ticket.request.lock),
        false => Duration::ZERO,
    };
    if ticket.lease_left() < time_left {
        ticket.on_renewed_in_vain(grant, sent_at);
    } else {
        ticket.on_renewed(grant, sent_at);
    }
}

/// Renews a cache's hold through the window, unless another renewal has confirmed it meanwhile.
pub(in crate::engine) fn confirm<'a>(
    session: &'a Arc<Session>,
    ticket: &'a Arc<Ticket>,
    priority: Priority,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let (owner, hold) = (session.clone(), ticket.clone());
        let renewal = async move {
            // An entry lapses during an outage. Success without a request would then restart its lookup's
            // wait for `unavailable_after`.
            let is_outage =
                || !hold.is_volume() && !owner.backend.accepts_requests_for(&hold.request.lock);
            if hold.needs_revalidation() && (hold.is_held() || is_outage()) {
                owner.link.ensure_usable(owner.link.locate_caller())?;
                let request = Request {
                    lease: hold.current_lease(),
                    ..hold.request.clone()
                };
                let sent_at = hold.now();
                let reply = owner.backend.call(Operation::Renew, &request).await?;
                owner.link.on_reply();
                apply_renewal(&*owner.backend, &owner, &hold, reply, sent_at);
            }
            Ok(())
        };
        session.in_window(&ticket.request.lock, priority, renewal).await
    })
}

/// Renews one hold, optionally raising its token. Returns the backend's token if it is still held.
pub async fn renew_one(
    session: &Session,
    ticket: &PinnedTicket,
    floor: Option<i64>,
) -> Result<Option<i64>> {
    renew_unpinned(session, ticket, floor).await
}

/// Like [`renew_one`], for the `OwnedTicket` itself.
pub(in crate::engine) async fn renew_unpinned(
    session: &Session,
    ticket: &Ticket,
    floor: Option<i64>,
) -> Result<Option<i64>> {
    let sent_at = ticket.now();
    let request = Request {
        token_hint: floor.map(TokenHint::AtLeast),
        lease: ticket.current_lease(),
        ..ticket.request.clone()
    };
    match session.backend.call(Operation::Renew, &request).await? {
        Reply::Granted(grant) => {
            extend(&*session.backend, ticket, grant, sent_at);
            Ok(Some(grant.token))
        }
        _ => {
            ticket.on_not_held(sent_at);
            Ok(None)
        }
    }
}

/// Undoes a renewal that raced with the ticket's release. On Redlock, it can have recreated the hold.
async fn release_again(session: Arc<Session>, ticket: Arc<Ticket>) {
    // Let the original release finish first, so that it can still detect a loss.
    sleep(RETRY_DELAY).await;
    release(&session, &ticket);
}
