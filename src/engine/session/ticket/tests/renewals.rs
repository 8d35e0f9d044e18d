//! Which holds are renewed, when, and what a renewal's reply changes.

use std::cell::Cell;

use super::*;

/// Otherwise an abandoned future would keep its lock forever.
#[tokio::test(start_paused = true)]
async fn only_a_hold_in_use_is_renewed() {
    let ticket = idle_hold();
    assert!(!ticket.is_in_use());
    assert_eq!(ticket.time_to_renewal(), None);

    ticket.begin_use();
    assert!(ticket.is_in_use());
    assert!(ticket.time_to_renewal().is_some());

    ticket.end();
    assert!(!ticket.is_in_use());
    assert_eq!(ticket.time_to_renewal(), None);
}

/// The holder then survives an outage of up to that length.
#[tokio::test(start_paused = true)]
async fn renewal_is_due_while_two_thirds_of_the_lease_are_left() {
    let ticket = used_hold();
    advance(ticket.time_to_renewal().unwrap()).await;
    assert_eq!(ticket.remaining(), 20 * SECOND);
    assert_eq!(ticket.time_to_renewal(), Some(Duration::ZERO));
}

/// The holder would not survive the outage that it chose its lease for.
#[tokio::test(start_paused = true)]
async fn lease_that_is_shorter_than_requested_is_renewed_early() {
    for lease in [HANDOFF_LEASE, LEASE - SECOND] {
        let ticket = new_ticket();
        ticket.on_granted(grant(lease), Instant::now());
        assert!(ticket.has_short_lease(), "{lease:?}");
    }
    assert!(!idle_hold().has_short_lease(), "this would cost a request");
}

/// Such a hold is due for renewal when it arrives, and may not last until the watchdog's next pass.
#[tokio::test(start_paused = true)]
async fn full_lease_is_renewed_early_if_a_slow_reply_has_used_a_third_of_it() {
    let until_due = TRUSTED_LEASE - 20 * SECOND;
    for delay in [SECOND, until_due, until_due + MILLI, 25 * SECOND] {
        let ticket = new_ticket();
        ticket.on_granted(grant(LEASE), sent_before(delay).await);
        assert_eq!(ticket.has_short_lease(), delay > until_due, "{delay:?}");
    }
}

/// The backend may have renewed the lease as soon as the request was sent.
#[tokio::test(start_paused = true)]
async fn renewed_lease_counts_from_the_request() {
    let ticket = used_hold();
    advance(10 * SECOND).await;
    ticket.on_renewed(grant(LEASE), sent_before(2 * SECOND).await);
    assert_eq!(ticket.remaining(), TRUSTED_LEASE - 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn overtaken_renewal_does_not_shorten_the_lease() {
    let ticket = used_hold();
    let sent_at = sent_before(10 * SECOND).await;
    ticket.on_renewed(grant(LEASE), Instant::now());
    ticket.on_renewed(grant(LEASE), sent_at);
    assert_eq!(ticket.remaining(), TRUSTED_LEASE);
}

/// The holder may already have been told of the loss, and a loss is final.
#[tokio::test(start_paused = true)]
async fn late_renewal_does_not_revive_a_hold() {
    let ticket = used_hold();
    advance(TRUSTED_LEASE - SECOND).await;
    ticket.on_renewed(grant(LEASE), sent_before(SECOND).await);
    assert!(!ticket.is_held());
    assert_eq!(ticket.loss_reason(), Some(LossReason::Expired));
}

/// A guard would report a loss, and then be held again.
#[tokio::test(start_paused = true)]
async fn check_that_races_with_a_timely_renewal_reports_no_loss() {
    thread_local! {
        static TO_RENEW: Cell<Option<Arc<Ticket>>> = const { Cell::new(None) };
        static STALL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    }

    /// Stalls its reader for two seconds, at the start of which a renewal's reply is applied.
    fn clock() -> Instant {
        if let Some(ticket) = TO_RENEW.take() {
            assert!(ticket.state.try_lock().is_ok(), "the reader has the mutex");
            ticket.on_renewed(grant(LEASE), Instant::now());
            STALL.set(2 * SECOND);
        }
        Instant::now() + STALL.get()
    }

    let ticket = Arc::new(Ticket::new(request(LEASE), 1, clock));
    ticket.on_granted(grant(LEASE), Instant::now());
    advance(TRUSTED_LEASE - SECOND).await;
    TO_RENEW.set(Some(ticket.clone()));
    assert!(ticket.is_held());
    assert_eq!(ticket.remaining(), TRUSTED_LEASE - 2 * SECOND);
}

/// On Redlock, a refusal of such a renewal proves no loss, so it is repeated. Repeating a later one
/// too would hide a real loss.
#[tokio::test(start_paused = true)]
async fn renewal_from_before_the_grant_is_recognized() {
    let ticket = new_ticket();
    let sent_at = sent_before(SECOND).await;
    ticket.on_granted(grant(LEASE), sent_at);
    assert!(ticket.was_granted_after(sent_at));
    assert!(!ticket.was_granted_after(Instant::now()));
    assert!(!ticket.was_granted_after(Instant::now() + SECOND));
}
