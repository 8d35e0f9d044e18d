use std::time::Duration;

use super::*;
use crate::protocol::timing::{
    BACKOFF_THRESHOLD, DEFAULT_LEASE, MAX_DELEGATION, POSTGRES_WAITER_TTL,
};
use crate::protocol::{Capabilities, Kind, Request};

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
struct Waiter {
    kind: Kind,
    lease: Duration,
    is_relaxed: bool,
    needs_polling: bool,
    expires_each_waiter: bool,
    position: u64,
    in_client: usize,
    /// From the client's epoch to the reply.
    queued_after: Duration,
}

const HEAD: Waiter = Waiter {
    kind: Kind::Fair,
    lease: DEFAULT_LEASE,
    is_relaxed: false,
    needs_polling: false,
    expires_each_waiter: false,
    position: 0,
    in_client: 0,
    queued_after: Duration::ZERO,
};

impl Waiter {
    fn plan(self, epoch: Instant) -> Recheck {
        let (mut entry, now) = (QueueEntry::new(), epoch + self.queued_after);
        assert_eq!(entry.on_queued(now, QueuedReply::Plain, WakeCount(0)), None);
        let timing = RecheckTiming {
            request: &self.request(),
            is_relaxed: self.is_relaxed,
            epoch,
        };
        let backend = Capabilities {
            needs_polling: self.needs_polling,
            expires_each_waiter: self.expires_each_waiter,
            backoff_threshold: Some(BACKOFF_THRESHOLD),
            ..Capabilities::new("test", &[])
        };
        let position = QueuePosition {
            overall: self.position,
            in_client: self.in_client,
        };
        entry.plan(now, &timing, &backend, position)
    }

    /// Returns for how long it sends no request while an older waiter rechecks.
    fn longest_silence(self) -> Duration {
        let epoch = Instant::now();
        match self.plan(epoch) {
            Recheck::Periodic {
                at, delegate_for, ..
            } => at + delegate_for - epoch,
            Recheck::Poll { .. } => unreachable!("the backend sends events"),
        }
    }

    fn request(self) -> Request {
        Request::new("a".into(), "c:01".into(), self.kind, 1, self.lease)
    }
}

#[test]
fn each_situation_has_its_interval() {
    let epoch = Instant::now();
    let backs_off = |millis, backoff: Option<Duration>| Recheck::Periodic {
        at: epoch + MILLI * millis,
        backoff_until: backoff.map(|length| epoch + length),
        delegate_for: MAX_DELEGATION,
    };
    let rechecks = |millis| backs_off(millis, None);
    let polls = |millis| Recheck::Poll {
        at: epoch + MILLI * millis,
    };
    let far_back = Waiter {
        position: 1500,
        ..HEAD
    };
    #[rustfmt::skip]
    let table = [
        // By default. Replies within one tick lead to one batch of rechecks.
        (HEAD,                                                 rechecks(1500)),
        (Waiter { queued_after: 249 * MILLI, ..HEAD },         rechecks(1500)),
        (Waiter { queued_after: 250 * MILLI, ..HEAD },         rechecks(1750)),
        // A lease under 15 s: a tenth of it, and at most 500 ms.
        (Waiter { lease: 15 * SECOND, ..HEAD },                rechecks(1500)),
        (Waiter { lease: 14 * SECOND, ..HEAD },                rechecks(500)),
        (Waiter { lease: 2 * SECOND, ..HEAD },                 rechecks(200)),
        // Very many names that cannot be batched.
        (Waiter { is_relaxed: true, ..HEAD },                  rechecks(11_000)),
        // Far back in a queue: longer, for a lock at the default interval.
        (far_back,                                             backs_off(1500, Some(10 * SECOND))),
        (Waiter { position: 999, ..HEAD },                     rechecks(1500)),
        (Waiter { kind: Kind::Write, ..far_back },             rechecks(1500)),
        (Waiter { lease: 14 * SECOND, ..far_back },            rechecks(500)),
        (Waiter { is_relaxed: true, ..far_back },              rechecks(11_000)),
        // A backend without events: shorter towards the head of the queue.
        (Waiter { needs_polling: true, ..HEAD },               polls(50)),
        (Waiter { needs_polling: true, position: 9, ..HEAD },  polls(500)),
        (Waiter { needs_polling: true, ..far_back },           polls(1500)),
    ];
    for (waiter, expected) in table {
        assert_eq!(waiter.plan(epoch), expected, "{waiter:?}");
    }
}

#[test]
fn backlog_rechecks_in_groups_before_any_row_expires() {
    let head = Waiter {
        expires_each_waiter: true,
        ..HEAD
    };
    let longest_silence = |in_client| Waiter { in_client, ..head }.longest_silence();
    assert_eq!(longest_silence(63), 31_500 * MILLI);
    assert_eq!(longest_silence(64), 33 * SECOND);
    assert!((0..20_000).all(|in_client| longest_silence(in_client) < POSTGRES_WAITER_TTL));
}

#[test]
fn groups_of_a_backlog_never_recheck_together_if_no_row_expires() {
    let longest_silence = |in_client| Waiter { in_client, ..HEAD }.longest_silence();
    assert!(
        (0..20_000).all(|in_client| longest_silence(in_client) < longest_silence(in_client + 64))
    );
}

#[test]
fn reply_is_fresh_for_one_interval_or_until_the_next_request() {
    let (mut entry, now) = (QueueEntry::new(), Instant::now());
    let timing = RecheckTiming {
        request: &HEAD.request(),
        is_relaxed: false,
        epoch: now,
    };
    let end = now + timing.interval();
    assert_eq!(entry.on_queued(now, QueuedReply::Plain, WakeCount(0)), None);
    assert_eq!(entry.fresh_until(&timing), Some(end));
    assert!(entry.on_send().is_queued);
    assert_eq!(entry.fresh_until(&timing), None);
    assert!(!entry.on_send().is_queued);
}

#[test]
fn ticket_returns_to_its_position_once() {
    let mut entry = QueueEntry::new();
    let mut may_rejoin_after = |reply| {
        let _ = entry.on_queued(Instant::now(), reply, WakeCount(0));
        entry.on_send().may_rejoin
    };
    assert!(!may_rejoin_after(QueuedReply::Plain));
    assert!(may_rejoin_after(QueuedReply::Restorable));
    assert!(!may_rejoin_after(QueuedReply::Restored));
    assert!(!may_rejoin_after(QueuedReply::Restorable));
    assert!(entry.is_ordered_by_number());
}

#[test]
fn restored_entry_wakes_the_others_unless_they_were_woken_since_its_last_reply() {
    for (wakes, expected) in [(1, Some(WakeOthers)), (2, None)] {
        let (mut entry, now) = (QueueEntry::new(), Instant::now());
        for earlier in [0, 1] {
            assert_eq!(
                entry.on_queued(now, QueuedReply::Restorable, WakeCount(earlier)),
                None
            );
        }
        assert_eq!(
            entry.on_queued(now, QueuedReply::Restored, WakeCount(wakes)),
            expected
        );
    }
}
