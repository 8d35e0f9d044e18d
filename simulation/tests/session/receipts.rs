//! A write whose release has no reply succeeds exactly if it had its lock.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, advance, sleep};

use crate::error::{LockError, LossReason};
use crate::fleet::{FAR, Fleet, work};
use crate::locks::Guard;
use crate::protocol::Kind;
use crate::writes::{forget, is_interrupted};
use crate::{MILLI, SECOND};

/// Some of these end while a request waits for the connection, and others between two attempts.
const OUTAGES_MS: [u32; 4] = [10, 1020, 1150, 2500];

/// Times after the end of the work, from before its release has arrived until after the reply.
fn delays(round_trip: Duration) -> impl Iterator<Item = Duration> {
    (0..15).map(move |step| step * round_trip / 10)
}

/// Returns a guard on "a" that came from a handoff, and whose first renewal is about to be sent.
async fn handed_off(fleet: &Fleet) -> Guard {
    let [first, second] = [(); 2].map(|()| fleet.client().lock(Kind::Fair, "a"));
    let held = first.lock().await.unwrap();
    let (guard, _) = tokio::join!(second.lock(), sleep(FAR).then(|()| held.unlock()));
    guard.unwrap()
}

#[tokio::test(start_paused = true)]
async fn outage_at_any_moment_fails_no_write() {
    let length = 80 * MILLI;
    for outage in OUTAGES_MS {
        for delay in delays(FAR) {
            let fleet = Fleet::new(FAR);
            let write = handed_off(&fleet).await.call_to_completion(|_| work(length));
            let cut = sleep(length + delay).then(|()| fleet.reconnect(outage * MILLI));
            let (outcome, ()) = tokio::join!(write, cut);
            assert_eq!(outcome, Ok(()), "{delay:?} {outage}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn outage_at_any_moment_hides_no_loss() {
    for outage in OUTAGES_MS {
        for delay in delays(FAR) {
            let fleet = Fleet::new(FAR);
            let lock = fleet.client().lock(Kind::Exclusive, "a");
            // This leaves the receipt of another ticket.
            lock.call_to_completion(|_| work(MILLI)).await.unwrap();
            let guard = lock.lock().await.unwrap();
            forget(fleet.client()).await.unwrap();
            let write = guard.call_to_completion(|_| work(MILLI));
            let cut = sleep(MILLI + delay).then(|()| fleet.reconnect(outage * MILLI));
            let (outcome, ()) = tokio::join!(write, cut);
            assert!(is_interrupted(&outcome), "{delay:?} {outage}: {outcome:?}");
        }
    }
}

/// The outage outlasts the handoff lease, but not the renewed one.
#[tokio::test(start_paused = true)]
async fn renewal_that_is_answered_after_the_release_was_sent_extends_the_wait() {
    let fleet = Fleet::new(FAR);
    let first = fleet.client().lock(Kind::Fair, "a").lock().await.unwrap();
    let lock = fleet.client().lock(Kind::Fair, "a");
    let write = async {
        let guard = lock.lock().await.unwrap();
        // The renewal is answered 110 ms after the handoff, and the release after 180 ms.
        let cut = sleep(150 * MILLI).then(|()| fleet.reconnect(10 * SECOND));
        tokio::join!(guard.call_to_completion(|_| work(80 * MILLI)), cut).0
    };
    let (outcome, _) = tokio::join!(write, sleep(FAR).then(|()| first.unlock()));
    assert_eq!(outcome, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn reply_that_is_read_after_the_lease_has_ended_still_counts() {
    let fleet = Fleet::new(FAR);
    let guard = fleet.client().lock(Kind::Exclusive, "a").lock().await.unwrap();
    // The runtime is blocked after the server has replied, and before that reply arrives.
    let stall = sleep(FAR * 3 / 4).then(|()| advance(40 * SECOND));
    let (outcome, ()) = tokio::join!(guard.call_to_completion(|_| work(MILLI)), stall);
    assert_eq!(outcome, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn later_write_does_not_replace_a_receipt_that_is_still_needed() {
    let round_trip = 10 * MILLI;
    for outage in OUTAGES_MS {
        for delay in delays(round_trip) {
            let fleet = Fleet::new(round_trip);
            let client = fleet.client();
            let write = || client.lock(Kind::Exclusive, "a").call_to_completion(|_| work(MILLI));
            let later = async {
                sleep(round_trip + MILLI + delay).await;
                fleet.reconnect(outage * MILLI).await;
                write().await
            };
            let outcomes = tokio::join!(write(), later);
            assert_eq!(outcomes, (Ok(()), Ok(())), "{delay:?} {outage}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_proof_ends_with_the_lease_or_with_max_hold() {
    for (max_hold, expected, limit) in [
        (60 * SECOND, LossReason::Expired, 32 * SECOND),
        (3 * SECOND, LossReason::MaxHold, 5 * SECOND),
    ] {
        let (fleet, began) = (Fleet::new(FAR), Instant::now());
        let lock = fleet.client().lock(Kind::Exclusive, "a").max_hold(max_hold);
        let write = lock.lock().await.unwrap().call_to_completion(|_| work(MILLI));
        let cut = sleep(10 * MILLI).then(|()| fleet.reconnect(100 * SECOND));
        let ((outcome, elapsed), ()) = tokio::join!(write.map(|it| (it, began.elapsed())), cut);
        let Err(LockError::Interrupted { reason, .. }) = outcome else {
            panic!("{outcome:?}");
        };
        assert_eq!(reason, expected);
        assert!(elapsed < limit, "{elapsed:?}");
    }
}
