//! What an expired lease means for the queue, as in the lock script's `includes/expiry.lua`.

use tokio::time::Instant;

use super::{Entry, Hold, LockState};

/// What happens to a fair head whose heartbeat has expired.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LateHead {
    GetsGracePeriod,
    IsEvicted,
}

/// What one expired hold, heartbeat or grace period shows about its client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Nothing,
    LateHead,
    Crash,
    GraceOver,
}

struct Finding {
    entry: Entry,
    verdict: Verdict,
}

impl Finding {
    fn evicts(&self, waiter: &Entry) -> bool {
        matches!(self.verdict, Verdict::Crash | Verdict::GraceOver)
            && self.entry.client() == waiter.client()
    }
}

fn is_expired(hold: &mut Hold) -> bool {
    hold.expires_at <= Instant::now()
}

impl LockState {
    /// Removes expired holds, heartbeats and grace periods, and evicts the waiters of the clients that
    /// are presumed dead. A client that was only slow receives the event and queues again.
    pub(super) fn expire_holds(&mut self, caller: Option<&Entry>) {
        let expired = self.remove_expired_holds();
        self.handle_expiry(expired, caller, LateHead::GetsGracePeriod);
    }

    /// A request that only the queue blocks cannot wait for a grace period.
    pub(super) fn expire_holds_for_try(&mut self, caller: &Entry) {
        let expired = self.remove_expired_holds();
        let rule = if self.admits(caller) {
            LateHead::IsEvicted
        } else {
            LateHead::GetsGracePeriod
        };
        self.handle_expiry(expired, Some(caller), rule);
    }

    fn remove_expired_holds(&mut self) -> Vec<Hold> {
        self.holds.extract_if(.., is_expired).collect()
    }

    fn handle_expiry(&mut self, expired: Vec<Hold>, caller: Option<&Entry>, rule: LateHead) {
        self.rejoin_grace.take_if(|end| *end <= Instant::now());
        let periods = Vec::from_iter(self.grace_periods.extract_if(.., is_expired));
        let of_holds = expired.into_iter().map(|hold| Finding {
            verdict: self.verdict_on_hold(&hold, caller, rule),
            entry: hold.entry,
        });
        let of_periods = periods.into_iter().map(|period| Finding {
            verdict: self.verdict_on_grace(&period, caller),
            entry: period.entry,
        });
        let findings = Vec::from_iter(of_holds.chain(of_periods));
        if !findings.is_empty() {
            findings.iter().for_each(|it| it.entry.notify_revoked());
            self.evict_waiters(&findings, caller);
        }
    }

    fn verdict_on_hold(&self, hold: &Hold, caller: Option<&Entry>, rule: LateHead) -> Verdict {
        let has_ticket = |entry: &Entry| entry.ticket() == hold.entry.ticket();
        if !(hold.is_heartbeat() && hold.entry.is_fair()) {
            Verdict::Crash
        } else if !self.queue.front().is_some_and(has_ticket) {
            // An eviction has left it behind, and its client may have returned since.
            Verdict::Nothing
        } else if rule == LateHead::IsEvicted {
            Verdict::Crash
        } else if caller.is_some_and(has_ticket) {
            Verdict::Nothing
        } else {
            Verdict::LateHead
        }
    }

    fn verdict_on_grace(&self, period: &Hold, caller: Option<&Entry>) -> Verdict {
        if caller.is_some_and(|it| self.is_sign_of_life(it, period.entry.client())) {
            Verdict::Nothing
        } else {
            Verdict::GraceOver
        }
    }

    fn evict_waiters(&mut self, findings: &[Finding], caller: Option<&Entry>) {
        let Some(head) = self.queue.front() else {
            return;
        };
        let found = |verdict| findings.iter().any(|it| it.verdict == verdict);
        let evicts_absent = found(Verdict::GraceOver)
            && self.used_permits() < u64::from(self.size(head.request.limit));
        let is_evicted = |waiter: &Entry| {
            findings.iter().any(|it| it.evicts(waiter))
                || evicts_absent && waiter.is_fair() && !waiter.is_present(caller)
        };
        let stalls = found(Verdict::LateHead) && !is_evicted(head) && self.grace_of(head).is_none();

        self.queue.retain(|waiter| !is_evicted(waiter));
        if stalls {
            self.stall();
        }
    }
}
