//! How long a session is certain to last at the leader, which alone expires sessions.
//!
//! A handshake refreshes the session at the leader. A later request refreshes it only at the
//! connected server, even if the request is forwarded. A follower reports such activity when the
//! leader pings it, every half tick, and the report is lost if the follower fails first.
//!
//! Activity therefore counts only once it is old enough to have been reported. The caller must then
//! commit a transaction through the same server, which follows the report on its way to the leader.
//! So a lease counts from the latest handshake, or from the latest request that is a little over a
//! quarter of the session timeout old.
//!
//! A client that was paused for part of its session therefore gets shorter leases at first. With less
//! than half a lease left, it reconnects to refresh the session.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Replies that follow each other more closely than this fraction of the timeout are not recorded.
const SAMPLES_PER_TIMEOUT: u32 = 256;

pub struct Activity {
    session_timeout: Duration,
    /// When the latest request that the leader knows of was sent.
    known_to_leader: Instant,
    /// Oldest first.
    unreported: VecDeque<Exchange>,
}

struct Exchange {
    sent_at: Instant,
    answered_at: Instant,
}

impl Activity {
    pub fn new(session_timeout: Duration, handshake_sent_at: Instant) -> Self {
        Self {
            session_timeout,
            known_to_leader: handshake_sent_at,
            unreported: VecDeque::new(),
        }
    }

    pub fn record_reply(&mut self, sent_at: Instant, now: Instant) {
        let spacing = self.session_timeout / SAMPLES_PER_TIMEOUT;
        let latest = self.unreported.back();
        if latest.is_none_or(|latest| now - latest.answered_at >= spacing) {
            self.advance(now);
            self.unreported.push_back(Exchange {
                sent_at,
                answered_at: now,
            });
        }
    }

    /// Returns how long the session lasts if a transaction that is sent after `now` commits.
    pub fn time_to_live(&mut self, now: Instant) -> Duration {
        self.advance(now);
        self.known_to_leader + self.session_timeout - now
    }

    fn advance(&mut self, now: Instant) {
        // Clients cannot read `tickTime`. By default a session lasts at least two ticks, so half a
        // tick is at most a quarter of the timeout. This adds a tenth, for a late ping.
        let report_delay = self.session_timeout * 11 / 40;
        while let Some(oldest) = self.unreported.front()
            && oldest.answered_at + report_delay <= now
        {
            self.known_to_leader = oldest.sent_at;
            self.unreported.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn activity_counts_only_once_it_has_been_reported() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let at = |offset| start + seconds(offset);
        let mut activity = Activity::new(seconds(40), start);
        assert_eq!(activity.time_to_live(at(1)), seconds(39));
        // The first request after a pause, which takes 2 s.
        activity.record_reply(at(25), at(27));
        assert_eq!(activity.time_to_live(at(27)), seconds(13));
        assert_eq!(activity.time_to_live(at(37)), seconds(3));
        assert_eq!(activity.time_to_live(at(38)), seconds(27));
        assert_eq!(activity.time_to_live(at(100)), Duration::ZERO);
    }

    #[test]
    fn constant_traffic_keeps_a_full_lease_in_bounded_memory() {
        let (start, timeout) = (Instant::now(), Duration::from_secs(45));
        let mut activity = Activity::new(timeout, start);
        for now in (0..100_000).map(|millis| start + Duration::from_millis(millis)) {
            activity.record_reply(now, now);
            assert!(activity.time_to_live(now) >= timeout * 2 / 3);
            assert!(activity.unreported.len() < SAMPLES_PER_TIMEOUT as usize);
        }
    }
}
