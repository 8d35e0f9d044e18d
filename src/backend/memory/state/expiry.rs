//! What an expired lease means for the queue, as in the lock script's `includes/expiry.lua`.

use tokio::time::Instant;

use super::{Entry, Hold, LockState};

/// What happens to a fair head whose heartbeat has expired.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LateHead {
    GetsGracePeriod,
    IsEvicted,
}

fn is_expired(hold: &mut Hold) -> bool {
    hold.expires_at <= Instant::now()
}

impl LockState {
    /// Removes expired holds, heartbeats and grace periods, and evicts the waiters of the clients that
    /// are presumed dead. A client that was only slow receives the event and queues again.
    pub(super) fn expire_holds(&mut self, caller: Option<&Entry>) {
        let expired = self.remove_expired_holds();
        self.evict(expired, caller, LateHead::GetsGracePeriod);
    }

    /// A request that only the queue blocks cannot wait for a grace period.
    pub(super) fn expire_holds_for_try(&mut self, caller: &Entry) {
        let expired = self.remove_expired_holds();
        let rule = if self.admits(caller) {
            LateHead::IsEvicted
        } else {
            LateHead::GetsGracePeriod
        };
        self.evict(expired, Some(caller), rule);
    }

    fn remove_expired_holds(&mut self) -> Vec<Hold> {
        self.holds.extract_if(.., is_expired).collect()
    }

    fn evict(&mut self, expired: Vec<Hold>, caller: Option<&Entry>, rule: LateHead) {
        self.rejoin_grace.take_if(|end| *end <= Instant::now());
        let fair_head = self
            .queue
            .front()
            .filter(|it| it.is_fair() && rule == LateHead::GetsGracePeriod);
        let (mut crashed, mut late_head, mut is_grace_over) = (Vec::new(), None, false);
        for hold in expired {
            hold.entry.notify_revoked();
            if hold.is_heartbeat() && fair_head.is_some_and(|it| it.ticket() == hold.entry.ticket())
            {
                late_head =
                    Some(hold.entry).filter(|it| caller.map(Entry::ticket) != Some(it.ticket()));
            } else {
                crashed.push(hold.entry);
            }
        }
        for Hold { entry, .. } in Vec::from_iter(self.grace_periods.extract_if(.., is_expired)) {
            entry.notify_revoked();
            if !caller.is_some_and(|it| self.is_sign_of_life(it, entry.client())) {
                crashed.push(entry);
                is_grace_over = true;
            }
        }
        if !crashed.is_empty() {
            let has_free_permits =
                |head: &Entry| self.used_permits() < u64::from(self.size(head.request.limit));
            let evicts_absent = is_grace_over && self.queue.front().is_some_and(has_free_permits);
            self.queue.retain(|waiter| {
                let is_absent = waiter.is_fair() && !waiter.is_present(caller);
                !(evicts_absent && is_absent
                    || crashed.iter().any(|it| it.client() == waiter.client()))
            });
        }
        if let Some(late) = late_head
            && self.queue.front().is_some_and(|head| head.ticket() == late.ticket())
            && self.grace_of(&late).is_none()
        {
            self.stall();
        }
    }
}
