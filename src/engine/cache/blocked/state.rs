//! What one client does about a lock that caches keep it from acquiring. A state machine without I/O.
//!
//! Its inputs are the replies to the client's waiters, and listings of the lock. It decides when the
//! next listing is due, which holds may belong to a crashed reader, and when a writer steps aside.
//!
//! Readers queue behind a waiting writer, so one crashed or hung cache would stall them all. They
//! need not wait, as no write has begun. So the writer leaves the queue while a holder is unresponsive:
//! it has neither released nor sent a [heartbeat](super::super::signal::send_heartbeats) for
//! [`HEARTBEAT_TIMEOUT`].
//!
//! | A writer that is | Sees | And then |
//! |---|---|---|
//! | Queued | A holder that has sent no heartbeat yet, while the writer is at the head | Repeats its request once, in case the message was lost |
//! | Queued | An unresponsive holder, for the first time | Repeats its request, and steps aside. It *awaits* all holds that caches have now |
//! | Queued | An unresponsive holder of an awaited hold | The same again |
//! | Queued | Any other holder | Stays, so it cannot starve: no new hold is granted or awaited |
//! | Queued | Holders, but no cache among them | Is told so, if it only [repeats an invalidation](super::super::failover) |
//! | Aside | No awaited hold, or an error | Queues |
//! | Aside | An awaited hold, after [`REMINDER_INTERVAL`] | Queues, which repeats the message to the holders |
//!
//! With the default lease, a dead reader therefore delays a lookup by 0.6 s, or about 0.8 s if it dies
//! during a load, plus a few round trips. It delays a write until its volume lease has ended, at
//! most 6 s, and the next listing. Where holds have no volume lease, it delays a write for the
//! client's lease. A live load is waited for in the queue, unless it has run for 5 s.
//!
//! A reader that joins while the writer is aside is not awaited, so if that one dies or hangs too,
//! lookups wait as long as the writer does. The same holds behind a writer that never steps aside: one
//! that is fair, is about to time out, or uses a plain lock. A cache whose round trip exceeds 300 ms
//! appears unresponsive, so a writer may wait for two of its loads.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::engine::cache::signal::is_heartbeat;
use crate::engine::cache::timing::{
    HEARTBEAT_TIMEOUT, MAX_REVOKE_INTERVAL, POLL_INTERVAL, REMINDER_INTERVAL, REVOKE_INTERVAL,
};
use crate::engine::session::ticket::Ticket;
use crate::engine::session::waiting::Aside;
use crate::protocol::volume::CoveredHold;
use crate::protocol::{TicketId, TicketInfo};
use crate::telemetry;

/// More covered holds than this are probably being released, so they are suspected only once their
/// number has stopped falling.
pub const FEW_HOLDS: usize = 8;

/// A writer with this many waiters ahead lists the queue only if a cache holds the lock.
const LONG_QUEUE: u64 = 64;

/// What the next listing has to include.
#[derive(Clone, Copy, PartialEq)]
pub enum Scope {
    Holders,
    QueueIfCached,
    Queue,
}

pub struct Blocked {
    /// One of this client's tickets that found the lock held, preferably the head of the queue.
    waiter: Waiter,
    writers: Vec<Writer>,
    /// The clients whose caches held the lock at the latest listing.
    holders: BTreeMap<String, Holder>,
    covered_count: usize,
    /// The next listing.
    pub check_at: Instant,
    /// A listing was requested, and has had no result yet.
    is_checking: bool,
    /// Never sends. See [`Blocked::forgotten`].
    lifetime: watch::Sender<()>,
}

pub struct Waiter {
    pub ticket: Arc<Ticket>,
    pub is_head: bool,
    /// The time between listings while a covered hold remains.
    pub interval: Duration,
    pub since: Instant,
}

/// A waiter that can step aside.
struct Writer {
    aside: Weak<Aside>,
    /// The ticket that it last queued with.
    ticket: Arc<Ticket>,
    phase: Phase,
    is_far_back: bool,
    /// `None` until it first steps aside.
    awaited: Option<Vec<String>>,
}

#[derive(Clone, Copy)]
enum Phase {
    Queued {
        since: Instant,
        has_reminded: bool,
    },
    Aside {
        since: Instant,
    },
    /// It was told to queue again, and has had no reply yet.
    Returning,
}

#[derive(Clone, Copy)]
struct Holder {
    /// The number of its latest heartbeat.
    heartbeat: Option<u64>,
    /// When it was first listed, or last listed with a new heartbeat.
    last_seen: Instant,
}

pub struct Listing {
    pub holders: Vec<TicketInfo>,
    pub waiters: Vec<TicketInfo>,
    pub sent_at: Instant,
    pub received_at: Instant,
    /// How long a live holder may take to learn of a waiter.
    pub event_delay: Duration,
}

/// A hold that has to be revoked if its volume lease has ended.
pub struct Suspect {
    pub ticket: String,
    pub volume: String,
}

impl Listing {
    /// A listing without any holder proves nothing, because its cluster slot may be migrating.
    fn shows_no_cache(&self) -> bool {
        !self.holders.is_empty() && !self.holders.iter().any(is_for_cache)
    }
}

impl Waiter {
    fn was_granted(&self) -> bool {
        self.ticket.was_used() && !self.ticket.is_waiting()
    }
}

impl Blocked {
    pub fn new(waiter: Waiter, check_at: Instant) -> Self {
        Self {
            waiter,
            writers: Vec::new(),
            holders: BTreeMap::new(),
            covered_count: usize::MAX,
            is_checking: false,
            lifetime: watch::Sender::default(),
            check_at,
        }
    }

    /// Records another reply that was not a grant, whose waiter wants a listing at `check_at`.
    pub fn on_waiter(&mut self, waiter: Waiter, check_at: Instant) {
        if (self.waiter.is_head || !waiter.is_head) && self.waiter.ticket.is_waiting() {
            return;
        }
        self.forget_finished_writers();
        // Otherwise the earlier check stands: a series of short waits must not postpone it forever.
        if self.waiter.was_granted() && self.writers.is_empty() {
            return *self = Self::new(waiter, check_at);
        }
        self.waiter = waiter;
        self.check_by(check_at);
    }

    /// Records that a writer is queued with `ticket`.
    pub fn on_writer(&mut self, aside: &Arc<Aside>, ticket: &Arc<Ticket>, now: Instant) {
        let phase = Phase::Queued {
            since: now,
            has_reminded: false,
        };
        match self.writers.iter_mut().find(|it| it.aside.as_ptr() == Arc::as_ptr(aside)) {
            Some(known) if Arc::ptr_eq(&known.ticket, ticket) => return,
            Some(known) => {
                (known.ticket, known.phase) = (ticket.clone(), phase);
                aside.set(false);
            }
            None => self.writers.push(Writer {
                aside: Arc::downgrade(aside),
                ticket: ticket.clone(),
                phase,
                is_far_back: false,
                awaited: None,
            }),
        }
        self.check_by(now + POLL_INTERVAL);
    }

    /// A writer that nears the head needs a listing, because it has not seen the caches ahead of it.
    pub fn on_position(&mut self, ticket: &Arc<Ticket>, position: u64, now: Instant) {
        let is_far_back = position >= LONG_QUEUE;
        if let Some(writer) = self.writers.iter_mut().find(|it| Arc::ptr_eq(&it.ticket, ticket))
            && mem::replace(&mut writer.is_far_back, is_far_back)
            && !is_far_back
        {
            self.check_by(now + POLL_INTERVAL);
        }
    }

    /// Only a queued writer needs the queue, for its position and the heartbeats of loads.
    pub fn scope(&self) -> Scope {
        let queued = || self.writers.iter().filter(|it| !matches!(it.phase, Phase::Aside { .. }));
        if queued().any(|writer| !writer.is_far_back) {
            Scope::Queue
        } else if queued().next().is_some() {
            Scope::QueueIfCached
        } else {
            Scope::Holders
        }
    }

    /// Returns whether the lock still needs listings. A waiter that has given up still gets one that
    /// is due soon, which clears the way for its retry.
    pub fn is_needed(&mut self, now: Instant) -> bool {
        self.forget_finished_writers();
        let is_due_soon = self.is_checking || self.check_at <= now + REVOKE_INTERVAL;
        !self.writers.is_empty()
            || (!self.waiter.was_granted() && (is_due_soon || !self.waiter.ticket.is_ended()))
    }

    /// Returns whether any of the known waiters still waits, in the queue or aside.
    pub fn has_waiters(&mut self) -> bool {
        self.forget_finished_writers();
        !self.writers.is_empty() || self.waiter.ticket.is_waiting()
    }

    /// Completes when this state is dropped, after which nothing would read a listing.
    pub fn forgotten(&self) -> impl Future<Output = ()> + use<> {
        let mut lifetime = self.lifetime.subscribe();
        async move {
            let _ = lifetime.changed().await;
        }
    }

    /// Returns whether the head of the queue has only just asked the holders to release.
    pub fn is_new(&self, now: Instant) -> bool {
        let Waiter { ticket, since, .. } = &self.waiter;
        self.waiter.is_head && now - *since < 2 * POLL_INTERVAL && ticket.is_waiting()
    }

    /// Records that a listing was requested. Its result schedules the next one.
    pub fn on_check(&mut self, now: Instant) {
        (self.check_at, self.is_checking) = (now + MAX_REVOKE_INTERVAL, true);
    }

    fn check_by(&mut self, time: Instant) {
        self.check_at = self.check_at.min(time);
    }

    /// After an error, the acquire itself reports or outlasts the outage.
    pub fn on_error(&mut self, now: Instant) {
        self.is_checking = false;
        self.writers.iter_mut().for_each(Writer::return_to_queue);
        if !self.waiter.ticket.is_ended() {
            self.check_by(now + self.waiter.interval);
        }
    }

    /// Moves the writers, schedules the next listing, and returns the holds to examine. With
    /// `expects_crash`, that does not wait for their number to stop falling.
    pub fn on_listing(&mut self, listing: &Listing, expects_crash: bool) -> Vec<Suspect> {
        self.is_checking = false;
        self.update_holders(listing);
        for writer in &mut self.writers {
            writer.on_listing(listing, &self.holders);
        }

        let (lock, now) = (&self.waiter.ticket.request.lock, listing.received_at);
        let covered = listing.holders.iter().filter_map(|hold| {
            let volume = CoveredHold::parse(lock, &hold.ticket)?.volume;
            Some((hold, volume))
        });
        // A reader that came while every writer was aside has not been asked to release.
        let is_asked = |hold: &TicketInfo| {
            self.writers.is_empty()
                || self.waiter.ticket.is_waiting()
                || self.writers.iter().any(|it| it.ticket.is_waiting() || it.awaits(hold))
        };
        let mut covered: Vec<_> = covered.filter(|(hold, _)| is_asked(hold)).collect();
        let count = covered.len();
        let previous_count = mem::replace(&mut self.covered_count, count);
        let is_falling = !expects_crash && FEW_HOLDS < count && count < previous_count;
        // A client that has just sent a heartbeat is alive.
        covered.retain(|(hold, _)| {
            let holder = self.holders.get(&hold.client);
            !is_falling && holder.is_none_or(|it| it.heartbeat.is_none() || it.last_seen < now)
        });

        if is_falling || self.writers.iter().any(|writer| writer.needs_listings(listing)) {
            self.check_by(now + POLL_INTERVAL);
        } else if count > 0 && !self.waiter.ticket.is_ended() {
            self.check_by(listing.sent_at + self.waiter.interval);
        }
        let suspect = |(hold, volume): (&TicketInfo, _)| Suspect {
            ticket: hold.ticket.clone(),
            volume,
        };
        covered.into_iter().map(suspect).collect()
    }

    /// Lets the writers that are aside see at once that holds were revoked.
    pub fn on_revoked(&mut self, now: Instant) {
        if self.writers.iter().any(|writer| matches!(writer.phase, Phase::Aside { .. })) {
            self.check_by(now);
        }
    }

    fn update_holders(&mut self, listing: &Listing) {
        let earlier = mem::take(&mut self.holders);
        for hold in listing.holders.iter().filter(|hold| is_for_cache(hold)) {
            let first_seen = Holder {
                heartbeat: None,
                last_seen: listing.received_at,
            };
            let holder = earlier.get(&hold.client).copied().unwrap_or(first_seen);
            self.holders.insert(hold.client.clone(), holder);
        }
        for waiter in listing.waiters.iter().filter(|waiter| is_heartbeat(waiter)) {
            let heartbeat = TicketId::parse(&waiter.ticket).number();
            if let Some(holder) =
                self.holders.get_mut(&waiter.client).filter(|it| it.heartbeat < heartbeat)
            {
                (holder.heartbeat, holder.last_seen) = (heartbeat, listing.received_at);
            }
        }
    }

    fn forget_finished_writers(&mut self) {
        self.writers.retain(|writer| writer.aside.strong_count() > 0);
    }
}

impl Writer {
    fn on_listing(&mut self, listing: &Listing, holders: &BTreeMap<String, Holder>) {
        let mut holds =
            listing.holders.iter().filter(|hold| is_for_cache(hold) && self.awaits(hold));
        match self.phase {
            Phase::Queued {
                since,
                has_reminded,
            } => {
                if listing.sent_at >= since && listing.shows_no_cache() {
                    self.aside.upgrade().inspect(|aside| aside.on_uncached());
                }
                let idle_time = |hold: &TicketInfo| {
                    listing.sent_at - holders[&hold.client].last_seen.max(since)
                };
                let Some(idlest) = holds.max_by_key(|hold| idle_time(hold)) else {
                    return;
                };
                let is_head = listing.waiters.first().is_some_and(|it| self.is_own(it));
                if idle_time(idlest) >= HEARTBEAT_TIMEOUT + listing.event_delay {
                    // A holder that has just reconnected learns of the writer only through this.
                    // Further back, only this gets a crashed head evicted, as no recheck is due yet.
                    self.ticket.on_recheck();
                    self.step_aside(listing, &idlest.client);
                } else if idle_time(idlest) >= POLL_INTERVAL && is_head && !has_reminded {
                    let has_reminded = true;
                    self.phase = Phase::Queued {
                        since,
                        has_reminded,
                    };
                    self.ticket.on_recheck();
                }
            }
            Phase::Aside { since } => {
                if holds.next().is_none() || listing.sent_at - since >= REMINDER_INTERVAL {
                    self.return_to_queue();
                }
            }
            Phase::Returning => {}
        }
    }

    fn step_aside(&mut self, listing: &Listing, unresponsive_client: &str) {
        self.awaited.get_or_insert_with(|| {
            let lock = &self.ticket.request.lock;
            telemetry::writer_stepped_aside(lock, unresponsive_client, REMINDER_INTERVAL);
            // The last heartbeat of a dead client becomes a hold once the writer has left.
            let heartbeats = listing.waiters.iter().filter(|waiter| is_heartbeat(waiter));
            let holds = listing.holders.iter().filter(|hold| is_for_cache(hold));
            holds.chain(heartbeats).map(|it| it.ticket.clone()).collect()
        });
        let since = listing.received_at;
        self.phase = Phase::Aside { since };
        self.aside.upgrade().inspect(|aside| aside.set(true));
    }

    fn return_to_queue(&mut self) {
        if let Phase::Aside { .. } = self.phase {
            self.phase = Phase::Returning;
            self.aside.upgrade().inspect(|aside| aside.set(false));
        }
    }

    /// Returns whether a later listing can move this writer.
    fn needs_listings(&self, listing: &Listing) -> bool {
        let ahead = listing.waiters.iter().take_while(|waiter| !self.is_own(waiter));
        match (self.phase, &self.awaited) {
            (Phase::Aside { .. }, _) => true,
            (Phase::Returning, _) => false,
            _ if self.aside.upgrade().is_some_and(|aside| aside.is_for_invalidation()) => true,
            (_, Some(awaited)) => listing.holders.iter().any(|it| awaited.contains(&it.ticket)),
            (_, None) => listing.holders.iter().chain(ahead).any(is_for_cache),
        }
    }

    fn awaits(&self, hold: &TicketInfo) -> bool {
        self.awaited.as_ref().is_none_or(|it| it.contains(&hold.ticket))
    }

    fn is_own(&self, waiter: &TicketInfo) -> bool {
        *waiter.ticket == *self.ticket.request.ticket
    }
}

pub fn is_for_cache(ticket: &TicketInfo) -> bool {
    TicketId::parse(&ticket.ticket).is_for_cache() || is_heartbeat(ticket)
}
