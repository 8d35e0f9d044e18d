//! The rules that decide whether a lock is held, on one ticket without a backend.
//!
//! `scripts/tools/mutants` checks that these tests notice a change to any of those rules.

mod caches;
mod grants;
mod losses;
mod renewals;
mod sharing;
mod waiting;

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, advance};

use super::{Ticket, User};
use crate::error::LossReason;
use crate::protocol::{Grant, HANDOFF_LEASE, Kind, Request};
use crate::sync::atomic::{AtomicBool, Ordering::SeqCst};

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(30);
/// What the allowance for clock drift leaves of `LEASE`.
const TRUSTED_LEASE: Duration = Duration::from_millis(29_690);
/// What it leaves of `HANDOFF_LEASE`.
const TRUSTED_HANDOFF: Duration = Duration::from_millis(4_940);
const TOKEN: i64 = 42;

fn request(lease: Duration) -> Request {
    Request::new("lock".into(), "client:1".into(), Kind::Exclusive, 1, lease)
}

fn grant(lease: Duration) -> Grant {
    Grant {
        token: TOKEN,
        is_contended: false,
        lease,
    }
}

fn contended_grant() -> Grant {
    Grant {
        is_contended: true,
        ..grant(LEASE)
    }
}

fn new_ticket() -> Arc<Ticket> {
    Arc::new(Ticket::new(request(LEASE), 1, Instant::now))
}

/// Returns a ticket that has just been granted the lock, and that no task uses yet.
fn idle_hold() -> Arc<Ticket> {
    let ticket = new_ticket();
    ticket.on_granted(grant(LEASE), Instant::now());
    ticket
}

/// Returns a ticket with which the current task has just acquired the lock.
fn used_hold() -> Arc<Ticket> {
    let ticket = idle_hold();
    ticket.issue_token(ticket.begin_use().expect("a new hold is usable"));
    ticket
}

/// Lets `delay` pass, and returns the time at which a request with that round trip was sent.
async fn sent_before(delay: Duration) -> Instant {
    let sent_at = Instant::now();
    advance(delay).await;
    sent_at
}

fn is_ready(wait: impl Future<Output = ()>) -> bool {
    wait.now_or_never().is_some()
}

/// Asserts that `wait` is pending, and that `event` wakes its task and completes it.
#[track_caller]
fn assert_completed_by<T>(wait: impl Future<Output = ()>, event: impl FnOnce() -> T) {
    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, SeqCst);
        }
    }

    let woken = Arc::new(Woken::default());
    let waker = Waker::from(woken.clone());
    let mut wait = pin!(wait);
    let poll = wait.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(poll.is_pending(), "the wait ended before the event");
    event();
    assert!(woken.0.load(SeqCst), "the event did not wake the task");
    assert!(is_ready(wait), "the event did not end the wait");
}
