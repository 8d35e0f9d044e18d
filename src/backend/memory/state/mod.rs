//! The state of one lock, and the rules that change it.
//!
//! Nothing runs in the background. As in the Lua script, expired holds are removed and waiters are
//! promoted by the next operation on the lock.

mod expiry;
mod grace;
mod rejoin;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use super::link::Link;
use crate::protocol::{
    ALL_PERMITS, Event, Grant, LockInfo, Operation, PAUSE_TICKET, Reply, Request, TOKENS_PER_GRANT,
    TicketId, TicketInfo, TokenHint,
};

#[derive(Default)]
pub struct LockState {
    /// The most recent fencing token.
    token: i64,
    /// Whether the lock has ever had a hold, a grace period or a size. The script has a hash from then on.
    has_stored_data: bool,
    /// The holders, and possibly a *heartbeat*: a hold on zero permits for the head of the queue.
    /// The head's client must repeat a request before the heartbeat expires, or is presumed dead.
    holds: Vec<Hold>,
    /// Whether there was a heartbeat or a grace period before the current operation promoted any waiters.
    had_heartbeat: bool,
    queue: VecDeque<Entry>,
    /// Of the absent clients whose fair waiters still have their positions.
    grace_periods: Vec<Hold>,
    /// When the grace period ends that a waiter has started by rejoining an empty queue.
    rejoin_grace: Option<Instant>,
    /// When the head's grace period ends, if it stopped the latest handoff.
    stalled_until: Option<Instant>,
    resized: Option<Resized>,
}

/// The current size of a semaphore that clients declare with `limit`.
#[derive(Clone, Copy)]
struct Resized {
    limit: u32,
    size: u32,
}

struct Hold {
    entry: Entry,
    expires_at: Instant,
}

/// A ticket that holds the lock or waits for it.
#[derive(Clone)]
pub struct Entry {
    request: Request,
    /// When the ticket began to wait or to hold.
    since: Instant,
    events: Link,
}

impl LockState {
    pub fn apply(&mut self, operation: Operation, caller: &Entry) -> Reply {
        match operation {
            Operation::Acquire => self.acquire(caller),
            Operation::TryAcquire => {
                self.expire_holds_for_try(caller);
                self.promote_waiters(Some(caller));
                self.try_grant(caller)
            }
            Operation::Reenter => self.reenter(caller),
            Operation::Renew => self.renew(caller),
            Operation::Assign => {
                if let Some(hold) = self.live_hold(caller.ticket()) {
                    hold.entry.request.owner = caller.request.owner.clone();
                }
                self.renew(caller)
            }
            Operation::Detach if self.is_reentered(caller.ticket()) => Reply::Busy,
            Operation::Keep | Operation::Detach => self.keep(caller),
            Operation::Release | Operation::Finish => self.release(caller),
            Operation::Revoke => self.revoke(caller.ticket()),
            Operation::Transfer => self.transfer(caller),
            // No request is delayed here.
            Operation::PrepareDetach | Operation::PrepareResize => Reply::Number(0),
            Operation::Resize => self.resize(&caller.request),
            Operation::ReadSize if self.paused_limit() == Some(caller.request.limit) => {
                Reply::Size(0)
            }
            Operation::ReadSize => Reply::Size(self.size(caller.request.limit)),
        }
    }

    fn acquire(&mut self, caller: &Entry) -> Reply {
        self.expire_holds(Some(caller));
        let has_rejoined = self.restore_position(caller);
        self.promote_waiters(Some(caller));
        // The handoff has sent the grant, and the client also has to learn of the missing entry.
        if has_rejoined && self.holders().any(|holder| holder.ticket() == caller.ticket()) {
            return Reply::Rejoined { position: 0 };
        }
        match self.try_grant(caller) {
            Reply::Busy if has_rejoined => Reply::Rejoined {
                position: self.enqueue(caller),
            },
            Reply::Busy => Reply::Queued {
                position: self.enqueue(caller),
            },
            reply => reply,
        }
    }

    fn try_grant(&mut self, caller: &Entry) -> Reply {
        let is_retry = self.holders().any(|holder| holder.ticket() == caller.ticket());
        let is_reentry = self.is_held_by(caller.owner());
        // A re-entering owner bypasses the queue, where it would wait for itself.
        let is_next = is_reentry || self.queue.is_empty();
        if is_retry || (is_next && self.admits(caller)) {
            return Reply::Granted(self.grant(caller));
        }
        if is_reentry {
            return Reply::Deadlock;
        }
        let requested = caller.request.limit;
        match self.limit() {
            Some(limit) if limit != requested && limit.max(requested) < ALL_PERMITS => {
                Reply::LimitMismatch(limit)
            }
            _ if caller.request.permits > self.size(requested) => Reply::Size(self.size(requested)),
            _ => {
                // A request that only the queue blocks may never recheck.
                if !self.had_heartbeat && self.admits(caller) {
                    self.expect_heartbeat(caller);
                }
                Reply::Busy
            }
        }
    }

    fn reenter(&mut self, caller: &Entry) -> Reply {
        self.expire_holds(Some(caller));
        self.promote_waiters(Some(caller));
        if self.is_held_by(caller.owner()) {
            self.try_grant(caller)
        } else {
            Reply::Busy
        }
    }

    /// Returns the caller's position.
    fn enqueue(&mut self, caller: &Entry) -> u64 {
        if let Some(until) = self.stalled_until {
            caller.notify_stalled(until);
        }
        let position = self
            .queue
            .iter()
            .take_while(|waiter| waiter.ticket() != caller.ticket())
            .count();
        if position == self.queue.len() {
            self.queue.push_back(caller.clone());
            // The ticket may still have a heartbeat from an earlier time at the head.
            self.remove_hold(caller.ticket());
        } else if self.queue[0].client() == caller.client() || !self.had_heartbeat {
            self.expect_heartbeat(caller);
        }
        if position == 0 {
            self.holders().for_each(Entry::notify_contended);
        }
        position as u64
    }

    /// Gives the head of the queue a limited time to recheck.
    fn expect_heartbeat(&mut self, caller: &Entry) {
        let mut heartbeat = self.queue[0].clone();
        heartbeat.request.permits = 0;
        heartbeat.request.lease = heartbeat.request.waiter_timeout;
        self.insert_hold(heartbeat);
        self.had_heartbeat = true;
        if self.queue[0].ticket() != caller.ticket() {
            // If a delayed request left the head behind, this prompts its client to remove it.
            self.queue[0].notify_contended();
        }
    }

    fn renew(&mut self, caller: &Entry) -> Reply {
        let Some(hold) = self.live_hold(caller.ticket()) else {
            return Reply::NotHeld;
        };
        let lease = caller.request.lease;
        hold.expires_at = Instant::now() + lease;
        self.token = self.token.max(caller.token_floor());
        Reply::Granted(Grant {
            token: self.token,
            is_contended: !self.queue.is_empty(),
            lease,
        })
    }

    /// Moves a hold to its kept ticket, which has no owner and receives no events.
    fn keep(&mut self, caller: &Entry) -> Reply {
        let request = Request {
            ticket: caller.request.kept_ticket(),
            owner: None,
            ..caller.request.clone()
        };
        let kept = Entry::new(request, Link::new().0);
        // A retry finds the hold under the kept ticket.
        for current in [caller, &kept] {
            if let Some(since) = self.held_since(current.ticket()) {
                let reply = self.renew(current);
                self.remove_hold(caller.ticket());
                self.remove_hold(kept.ticket());
                self.insert_hold(Entry {
                    since,
                    ..kept.clone()
                });
                return reply;
            }
        }
        Reply::NotHeld
    }

    /// Moves the hold of the ticket that the caller names as its owner. A retry finds it moved.
    fn transfer(&mut self, caller: &Entry) -> Reply {
        self.settle();
        let is_source =
            |holder: &&Entry| [caller.ticket(), caller.owner()].contains(&holder.ticket());
        let Some(source) = self.holders().find(is_source).cloned() else {
            return Reply::NotHeld;
        };
        let mut moved = Entry {
            since: source.since,
            ..caller.clone()
        };
        moved.request.owner = None;
        moved.request.permits = caller.request.permits.min(source.request.permits);
        self.remove_hold(source.ticket());
        self.insert_hold(moved);
        self.promote_waiters(None);
        self.renew(caller)
    }

    fn release(&mut self, caller: &Entry) -> Reply {
        let hold = self.remove_hold(caller.ticket());
        // A client releases after `Keep` only if it got no reply, so undo that as well.
        let kept = self.remove_hold(&caller.request.kept_ticket());
        if !self.queue.is_empty() {
            self.expire_holds(None);
            self.end_grace_of_head(caller.ticket());
            self.dequeue(caller.ticket());
            self.promote_waiters(None);
        }
        if hold.is_some() || kept.is_some() {
            Reply::Released
        } else {
            Reply::NotHeld
        }
    }

    fn revoke(&mut self, ticket: &str) -> Reply {
        let reply = match self.remove_hold(ticket) {
            Some(hold) => {
                hold.entry.notify_revoked();
                Reply::Released
            }
            None => Reply::NotHeld,
        };
        self.expire_holds(None);
        let was_fair_head =
            self.queue.front().is_some_and(|it| it.ticket() == ticket && it.is_fair());
        self.end_grace_of_head(ticket);
        self.dequeue(ticket);
        if was_fair_head && !self.queue.is_empty() {
            self.holders().for_each(Entry::notify_contended);
        }
        self.promote_waiters(None);
        reply
    }

    /// A lock stores one size. Replacing that of another limit would lift it for the other clients.
    fn resize(&mut self, request: &Request) -> Reply {
        let (limit, size) = (request.limit, request.permits);
        self.expire_holds(None);
        let held_limit = self.limit().filter(|limit| *limit < ALL_PERMITS);
        let overridden = self.resized.map(|it| it.limit).or(self.paused_limit());
        let reply = match overridden.or(held_limit) {
            Some(current) if current != limit => Reply::LimitMismatch(current),
            _ => {
                self.has_stored_data = true;
                self.remove_hold(PAUSE_TICKET);
                self.resized = (size != limit && size > 0).then_some(Resized { limit, size });
                if size == 0 {
                    self.pause(request);
                }
                Reply::Size(size)
            }
        };
        self.settle();
        reply
    }

    /// Takes more than all permits, so that the hold is not exclusive. Stops local handoffs.
    fn pause(&mut self, request: &Request) {
        const CENTURY: Duration = Duration::from_secs(36_500 * 24 * 60 * 60);
        self.holders().for_each(Entry::notify_contended);
        let request = Request {
            ticket: PAUSE_TICKET.into(),
            permits: request.limit + 1,
            owner: None,
            lease: CENTURY,
            ..request.clone()
        };
        self.insert_hold(Entry::new(request, Link::new().0));
    }

    fn paused_limit(&self) -> Option<u32> {
        let pause = self.holders().find(|it| it.ticket() == PAUSE_TICKET)?;
        Some(pause.request.limit)
    }

    /// Catches up with the time that has passed since the previous operation.
    fn settle(&mut self) {
        self.expire_holds(None);
        self.promote_waiters(None);
    }

    /// Hands the lock off in FIFO order while the head fits. Skips disconnected waiters, but stalls
    /// at a fair one, unless `caller`, which is acquiring the lock, shows that it is there.
    fn promote_waiters(&mut self, caller: Option<&Entry>) {
        if let Some(caller) = caller.filter(|it| self.is_sign_of_life(it, it.client())) {
            self.grace_periods.retain(|it| it.entry.client() != caller.client());
        }
        self.had_heartbeat = self.holds.iter().any(Hold::is_heartbeat)
            || !self.grace_periods.is_empty()
            || self.rejoin_grace.is_some();
        self.stalled_until = None;
        if self.rejoin_grace.is_some() {
            return;
        }
        let mut granted = Vec::new();
        let mut is_contended = false;
        while let Some(mut head) = self.queue.front().filter(|it| self.admits(it)).cloned() {
            let is_absent = !head.is_present(caller.filter(|_| head.is_fair()));
            if head.is_fair() {
                self.stalled_until =
                    self.grace_of(&head).or_else(|| is_absent.then(|| self.stall()));
                if self.stalled_until.is_some() {
                    break;
                }
            }
            self.queue.pop_front();
            if is_absent {
                continue;
            }
            head.request.lease = head.request.waiter_timeout.min(head.request.lease);
            let grant = self.grant(&head);
            is_contended = grant.is_contended;
            granted.push((head, grant));
        }
        // Waiters that are granted together do not contend with each other.
        for (head, grant) in granted {
            let grant = Grant {
                is_contended,
                ..grant
            };
            let Request { lock, ticket, .. } = head.request;
            let _ = head.events.send(Event::Granted {
                lock,
                ticket,
                grant,
            });
        }
    }

    /// Returns whether enough permits are free, or the candidate's owner has an exclusive hold or
    /// all the holds.
    fn admits(&self, candidate: &Entry) -> bool {
        let Request { permits, limit, .. } = candidate.request;
        let fits = self.used_permits() + u64::from(permits) <= u64::from(self.size(limit))
            && self.limit().is_none_or(|current| current == limit);
        let is_sole_owner = self.used_permits() > 0
            && self.holders().all(|holder| holder.owner() == candidate.owner());
        let owns_exclusively = self.holders().any(|holder| {
            holder.owner() == candidate.owner() && holder.request.permits == ALL_PERMITS
        });
        fits || owns_exclusively || is_sole_owner
    }

    fn grant(&mut self, entry: &Entry) -> Grant {
        let token = self.issue_token(entry);
        self.dequeue(entry.ticket());
        self.insert_hold(Entry {
            since: Instant::now(),
            ..entry.clone()
        });
        Grant {
            token,
            is_contended: !self.queue.is_empty(),
            lease: entry.request.lease,
        }
    }

    /// Starts a new token range for the first holder or for an upgrade. An exclusive holder and its
    /// re-entries get the first token of the range, and shared holders get the last.
    fn issue_token(&mut self, entry: &Entry) -> i64 {
        // One sequence for all locks. Without network latency, a busy lock would otherwise run
        // ahead of the clock, and thus of the other locks.
        static NEXT_TOKEN: AtomicI64 = AtomicI64::new(0);

        let used = self.used_permits();
        if used == 0 || (entry.is_exclusive() && used < u64::from(entry.request.limit)) {
            let micros = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64;
            let floor = entry.token_floor().max(self.token + TOKENS_PER_GRANT);
            NEXT_TOKEN.fetch_max(micros.max(floor), Relaxed);
            self.token = NEXT_TOKEN.fetch_add(TOKENS_PER_GRANT, Relaxed);
        }
        if entry.is_exclusive() || self.holders().any(Entry::is_exclusive) {
            self.token
        } else {
            self.token + TOKENS_PER_GRANT - 1
        }
    }

    fn insert_hold(&mut self, mut entry: Entry) {
        let mut expires_at = Instant::now() + entry.request.lease;
        if let Some(previous) = self.remove_hold(entry.ticket())
            && !previous.is_heartbeat()
        {
            entry.since = previous.entry.since;
            // A delayed request with a shorter lease must not shorten the hold.
            expires_at = expires_at.max(previous.expires_at);
        }
        self.has_stored_data = true;
        self.holds.push(Hold { entry, expires_at });
    }

    fn remove_hold(&mut self, ticket: &str) -> Option<Hold> {
        self.holds.extract_if(.., |hold| hold.entry.ticket() == ticket).next()
    }

    fn dequeue(&mut self, ticket: &str) {
        self.queue.retain(|waiter| waiter.ticket() != ticket);
    }

    fn live_hold(&mut self, ticket: &str) -> Option<&mut Hold> {
        self.holds
            .iter_mut()
            .find(|hold| hold.entry.ticket() == ticket && hold.is_live())
    }

    pub fn held_since(&mut self, ticket: &str) -> Option<Instant> {
        self.live_hold(ticket).map(|hold| hold.entry.since)
    }

    fn holders(&self) -> impl Iterator<Item = &Entry> {
        self.holds.iter().filter(|hold| !hold.is_heartbeat()).map(|hold| &hold.entry)
    }

    fn is_held_by(&self, owner: &str) -> bool {
        self.holders().any(|holder| holder.owner() == owner)
    }

    /// Returns whether `ticket` holds the lock beside a conflicting live hold that is not kept.
    fn is_reentered(&self, ticket: &str) -> bool {
        let live = self.holds.iter().filter(|hold| hold.is_live());
        let (own, others): (Vec<_>, Vec<_>) =
            live.map(|hold| &hold.entry).partition(|holder| holder.ticket() == ticket);
        let is_exclusive = |holder: &Entry| holder.request.permits == ALL_PERMITS;
        own.first().is_some_and(|own| {
            others.iter().any(|other| {
                !TicketId::parse(other.ticket()).is_kept()
                    && (is_exclusive(own) || is_exclusive(other))
            })
        })
    }

    /// Returns the permit limit of the current holders. That of a pause prevails, or else the
    /// smallest.
    fn limit(&self) -> Option<u32> {
        let smallest = self.holders().map(|holder| holder.request.limit).min();
        self.paused_limit().or(smallest)
    }

    fn size(&self, limit: u32) -> u32 {
        self.resized
            .filter(|resized| resized.limit == limit)
            .map_or(limit, |resized| resized.size)
    }

    fn used_permits(&self) -> u64 {
        self.holders().map(|holder| u64::from(holder.request.permits)).sum()
    }

    /// Describes the lock without changing it. Expired holds are omitted.
    pub fn snapshot(&self, name: &str) -> LockInfo {
        let now = Instant::now();
        let describe = |hold: &Hold| TicketInfo {
            left: Some(hold.expires_at - now),
            ..hold.entry.snapshot()
        };
        let live_holds =
            self.holds.iter().filter(|it| it.is_live() && it.entry.ticket() != PAUSE_TICKET);
        let limit = self.limit().or(self.queue.front().map(|head| head.request.limit));
        LockInfo {
            name: name.to_owned(),
            permits: limit.filter(|limit| *limit != ALL_PERMITS).unwrap_or(1),
            is_paused: self.paused_limit().is_some(),
            holders: live_holds.map(describe).collect(),
            waiters: self.queue.iter().map(Entry::snapshot).collect(),
        }
    }
}

impl Hold {
    fn is_heartbeat(&self) -> bool {
        self.entry.request.permits == 0
    }

    fn is_live(&self) -> bool {
        !self.is_heartbeat() && self.expires_at > Instant::now()
    }
}

impl Entry {
    pub fn new(request: Request, events: Link) -> Self {
        Self {
            request,
            since: Instant::now(),
            events,
        }
    }

    fn ticket(&self) -> &str {
        &self.request.ticket
    }

    fn client(&self) -> &str {
        TicketId::parse(self.ticket()).client.as_str()
    }

    fn owner(&self) -> &str {
        self.request.owner_or_ticket()
    }

    fn is_exclusive(&self) -> bool {
        self.request.permits == self.request.limit
    }

    fn token_floor(&self) -> i64 {
        match self.request.token_hint {
            Some(TokenHint::AtLeast(floor)) => floor,
            Some(TokenHint::Match(_)) | None => 0,
        }
    }

    fn notify_contended(&self) {
        let _ = self.events.send(Event::Contended {
            lock: self.request.lock.clone(),
            ticket: self.request.ticket.clone(),
        });
    }

    fn notify_revoked(&self) {
        let ticket = self.request.ticket.clone();
        let _ = self.events.send(Event::Revoked { ticket });
    }

    fn snapshot(&self) -> TicketInfo {
        let Request { permits, limit, .. } = self.request;
        TicketInfo {
            // Computed from the age, because tokio's clock can be advanced without the system's.
            since: SystemTime::now() - self.since.elapsed(),
            ..TicketInfo::new(self.ticket(), self.owner(), permits, limit)
        }
    }
}
