//! Checks mutual exclusion, token order, FIFO order, liveness and cleanup throughout a history.

use std::collections::BTreeMap;

use simulation::database::Database;

use crate::client::{Call, OOM_REPLY, Request, TOKENS_PER_GRANT};
use crate::scenario::Faults;
use crate::{LOCK_KEY, MILLI, Micros, QUEUE_KEY, SECOND};

/// The expiry of a kept hold sends no message, so waiters notice it only at their next recheck.
const KEPT_EXPIRY_SLACK: Micros = 2 * SECOND;
/// The server may discard a token only once its clock, from which the next token derives, is this
/// far past it.
const TOKEN_RETENTION: Micros = 45 * SECOND;
const QUEUE_TTL: Micros = 45 * SECOND;

#[derive(Clone, Debug)]
pub struct Hold {
    permits: i64,
    owner: String,
}

impl Hold {
    /// A hold with an empty owner counts as its own owner.
    pub fn new(ticket: &str, owner: &str, permits: i64) -> Self {
        Self {
            permits,
            owner: if owner.is_empty() { ticket } else { owner }.to_owned(),
        }
    }
}

struct KeptHold {
    hold: Hold,
    expires_at: Micros,
}

/// The lock as stored on the server.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// `None` if the hash does not exist.
    token: Option<i64>,
    queue: Vec<String>,
    holds: BTreeMap<String, Hold>,
    /// When the first field of each client expires, in ms.
    first_expiry: BTreeMap<String, i64>,
    /// When the first grace period of a client ends, in ms.
    first_grace_expiry: Option<i64>,
}

impl Snapshot {
    fn read(db: &Database) -> Self {
        let mut snapshot = Self::default();
        for (ticket, value) in db.keys.get(LOCK_KEY).iter().flat_map(|hash| &hash.fields) {
            if let (Some((client, _)), Some((expiry, _))) =
                (ticket.split_once(':'), value.split_once(' '))
            {
                let first = snapshot.first_expiry.entry(client.into()).or_insert(i64::MAX);
                *first = number(expiry).min(*first);
                if ticket.ends_with(".grace") {
                    let first = snapshot.first_grace_expiry.get_or_insert(i64::MAX);
                    *first = number(expiry).min(*first);
                }
            }
            match value.splitn(4, ' ').collect::<Vec<_>>()[..] {
                [token] => snapshot.token = Some(number(token)),
                [_, permits, _, owner] if permits != "0" => {
                    let permits =
                        permits.split_once('/').map_or(permits, |(permits, _limit)| permits);
                    snapshot
                        .holds
                        .insert(ticket.clone(), Hold::new(ticket, owner, number(permits)));
                }
                _ => {}
            }
        }
        for entry in db.keys.get(QUEUE_KEY).iter().flat_map(|list| &list.items) {
            snapshot.queue.extend(entry.split(' ').next().map(str::to_owned));
        }
        snapshot
    }

    fn contains(&self, ticket: &String) -> bool {
        self.holds.contains_key(ticket) || self.queue.contains(ticket)
    }

    /// Returns a fair waiter that a call dropped although none of its client's fields had expired. The
    /// end of any grace period may also evict those that are disconnected.
    fn dropped_fair_waiter<'a>(
        &self,
        before: &'a Self,
        caller: &str,
        db: &Database,
    ) -> Option<&'a String> {
        let is_over = |expiry: &i64| *expiry <= db.now_us / MILLI;
        before.queue.iter().find(|&ticket| {
            let (client, number) = ticket.split_once(':').expect("a ticket");
            let is_connected = db.subscriptions.contains(&format!("wake:{client}"));
            let has_expired = before.first_expiry.get(client).is_some_and(is_over)
                || before.first_grace_expiry.as_ref().is_some_and(is_over) && !is_connected;
            number.starts_with('0') && ticket != caller && !self.contains(ticket) && !has_expired
        })
    }

    /// Checks that a call let no ticket overtake a waiter, and dropped no other ticket's position.
    fn check_fifo(&self, before: &Self, caller: &str) -> Result<(), String> {
        for (ticket, hold) in &self.holds {
            let is_new = !before.holds.contains_key(ticket) && !is_kept(ticket);
            let is_reentry =
                self.holds.values().filter(|other| other.owner == hold.owner).count() > 1;
            let mut ahead = before.queue.iter().take_while(|&waiter| waiter != ticket);
            if is_new && !is_reentry && ahead.any(|waiter| self.queue.contains(waiter)) {
                return Err(format!("{ticket} overtook a waiter in {:?}", before.queue));
            }
            if self.queue.contains(ticket) {
                return Err(format!("{ticket} is both a holder and a waiter"));
            }
        }
        match before.queue.iter().find(|&ticket| !self.contains(ticket) && ticket != caller) {
            Some(ticket) => Err(format!("{ticket} lost its queue position")),
            None => Ok(()),
        }
    }
}

#[derive(Default)]
pub struct Checker {
    /// The first violation found.
    pub violation: Option<String>,
    /// The server state after the latest call.
    pub snapshot: Snapshot,
    /// Disables the check of acquired tokens: a failover can restore a hold with an old token.
    pub server_lost_data: bool,
    limit: i64,
    max_idle: Micros,
    faults_are_benign: bool,
    queue_expires_at: Micros,
    overlap_allowed_until: Micros,
    kept_holds: BTreeMap<String, KeptHold>,
    highest_stored_token: i64,
    highest_acquired_token: i64,
    highest_token_owner: Option<&'static str>,
    idle_for: Micros,
    last_checked_at: Micros,
}

impl Checker {
    pub fn new(limit: i64, lease: Micros, faults: Faults) -> Self {
        Self {
            limit,
            max_idle: faults.max_idle(lease),
            faults_are_benign: faults.is_benign(),
            ..Self::default()
        }
    }

    fn report(&mut self, violation: impl Into<String>) {
        self.violation.get_or_insert(violation.into());
    }

    /// Tolerates overlapping holders after a fault that removes holds without their clients' knowledge.
    pub fn allow_overlap(&mut self, until: Micros, db: &Database) {
        self.overlap_allowed_until = until;
        self.snapshot = Snapshot::read(db);
        self.kept_holds.clear();
    }

    pub fn on_call(&mut self, now: Micros, call: &Call, reply: &str, db: &Database) {
        let before = std::mem::replace(&mut self.snapshot, Snapshot::read(db));
        let ticket = &call.ticket;
        if reply == OOM_REPLY && before.contains(ticket) {
            self.report(format!(
                "{} of {ticket} failed at maxmemory",
                call.operation
            ));
        }
        self.track_kept_holds(now, call, reply);
        self.check_stored_token(before.token, db.now_us);

        if !db.all_keys_expire() {
            self.report("a key has no expiry");
        }
        if !self.server_lost_data
            && db.now_us < self.queue_expires_at
            && let Some(waiter) = self.snapshot.dropped_fair_waiter(&before, ticket, db)
        {
            self.report(format!("{waiter} lost its position without a grace period"));
        }
        if reply.starts_with("queued") {
            self.queue_expires_at = db.now_us + QUEUE_TTL - MILLI;
        }
        if self.faults_are_benign
            && let Err(violation) = self.snapshot.check_fifo(&before, ticket)
        {
            self.report(violation);
        }
    }

    fn check_stored_token(&mut self, before: Option<i64>, server_time: Micros) {
        let highest = self.highest_stored_token;
        if let Some(token) = self.snapshot.token {
            if Some(token) != before && token < highest + TOKENS_PER_GRANT {
                self.report(format!("token {token} was issued after {highest}"));
            }
            self.highest_stored_token = highest.max(token);
        } else if let Some(token) = before
            && server_time < token + TOKEN_RETENTION
        {
            self.report(format!("token {token} was discarded at {server_time}"));
        }
    }

    fn track_kept_holds(&mut self, now: Micros, call: &Call, reply: &str) {
        if call.operation == "release" {
            self.kept_holds.remove(&call.ticket);
        } else if call.operation == "keep" && reply != "gone" {
            let [permits, _, lease_ms, owner] = call.request.splitn(4, ' ').collect::<Vec<_>>()[..]
            else {
                panic!("malformed request in {call:?}");
            };
            let kept = KeptHold {
                hold: Hold::new(&call.ticket, owner, number(permits)),
                expires_at: (now / MILLI + number(lease_ms)) * MILLI,
            };
            self.kept_holds.insert(call.ticket.clone(), kept);
        }
    }

    /// Checks that tokens rise, so that a fenced resource rejects only stale holders.
    pub fn on_acquired(&mut self, now: Micros, request: &Request, token: i64) {
        // Semaphore tokens are unordered, and an owner's read may reuse the token of its write.
        let is_plain_read = request.shares_ticket && request.owner.is_none();
        if !(request.is_exclusive() || is_plain_read) || self.server_lost_data {
            return;
        }
        let highest = self.highest_acquired_token;
        let is_reentry = request.owner.is_some() && request.owner == self.highest_token_owner;
        if token > highest || (token == highest && !request.is_exclusive()) {
            self.highest_acquired_token = token;
            self.highest_token_owner = request.owner;
        } else if !is_reentry && now > self.overlap_allowed_until {
            self.report(format!("token {token} was acquired after {highest}"));
        }
    }

    pub fn on_lost(&mut self) {
        if self.faults_are_benign {
            self.report("a hold was lost without a fault");
        }
    }

    /// Checks mutual exclusion and liveness, given the holds that clients consider valid and the
    /// largest number of permits that a healthy task is waiting for.
    pub fn check_holds(&mut self, now: Micros, mut holds: Vec<Hold>, waiting_for: Option<i64>) {
        let kept = self.kept_holds.values().filter(|kept| kept.expires_at > now);
        holds.extend(kept.map(|kept| kept.hold.clone()));
        let used: i64 = holds.iter().map(|hold| hold.permits).sum();
        let has_several_owners = holds.iter().any(|hold| hold.owner != holds[0].owner);
        if used > self.limit && has_several_owners && now > self.overlap_allowed_until {
            self.report(format!("conflicting holds: {holds:?}"));
        }

        let was_just_kept =
            self.kept_holds.values().any(|kept| kept.expires_at + KEPT_EXPIRY_SLACK > now);
        if waiting_for.is_some_and(|permits| used + permits <= self.limit) && !was_just_kept {
            self.idle_for += (now - self.last_checked_at).min(SECOND);
        } else {
            self.idle_for = 0;
        }
        self.last_checked_at = now;
        if self.idle_for > self.max_idle {
            self.report(format!(
                "the lock was idle for {} ms despite a waiter",
                self.idle_for / MILLI
            ));
        }
    }

    pub fn finish(mut self, workers_finished: bool) -> Result<(), String> {
        if !workers_finished {
            self.report("a waiter never acquired the lock");
        }
        let is_clean = self.snapshot.queue.is_empty()
            && self.snapshot.holds.keys().all(|ticket| is_kept(ticket));
        if self.faults_are_benign && !is_clean {
            self.report(format!("tickets leaked: {:?}", self.snapshot));
        }
        self.violation.map_or(Ok(()), Err)
    }
}

fn is_kept(ticket: &str) -> bool {
    ticket.contains("/kept:")
}

fn number(text: &str) -> i64 {
    text.parse().expect("an integer")
}
