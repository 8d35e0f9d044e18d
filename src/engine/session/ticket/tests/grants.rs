//! Which grants and handoffs are trusted, and for how long. Trusting one for longer than the backend
//! does would give the lock two holders.

use super::*;

/// The backend may have started the lease as soon as the request was sent, on a faster clock.
#[tokio::test(start_paused = true)]
async fn lease_counts_from_the_request_and_allows_for_clock_drift() {
    let ticket = new_ticket();
    ticket.on_granted(grant(LEASE), sent_before(2 * SECOND).await);
    assert_eq!(ticket.remaining(), TRUSTED_LEASE - 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn hold_ends_with_its_lease() {
    let ticket = idle_hold();
    advance(TRUSTED_LEASE - MILLI).await;
    assert!(ticket.is_held());
    for _ in 0..2 {
        advance(MILLI).await;
        assert!(!ticket.is_held());
        assert_eq!(ticket.remaining(), Duration::ZERO);
    }
}

/// A store can only fence off an earlier holder with the token that the backend issued.
#[tokio::test(start_paused = true)]
async fn only_a_grant_provides_a_token() {
    let ticket = new_ticket();
    assert!(ticket.is_waiting() && !ticket.is_held());
    assert_eq!(ticket.token(), None);
    assert_eq!(ticket.begin_use(), None);

    ticket.on_granted(grant(LEASE), Instant::now());
    assert!(!ticket.is_waiting() && ticket.is_held());
    assert_eq!(ticket.token(), Some(TOKEN));
    assert_eq!(ticket.begin_use(), Some(TOKEN));
}

/// The backend has dropped that grant, and may have given the lock to another client.
#[tokio::test(start_paused = true)]
async fn grant_from_before_a_loss_is_ignored() {
    let ticket = new_ticket();
    let first_renewal = sent_before(SECOND).await;
    let acquire = sent_before(SECOND).await;
    ticket.on_not_held(Instant::now());
    ticket.on_not_held(first_renewal);
    ticket.on_granted(grant(LEASE), acquire);
    assert!(!ticket.is_held());
}

/// The release is on its way, so the backend is about to give the lock to another client.
#[tokio::test(start_paused = true)]
async fn no_reply_or_event_revives_an_ended_ticket() {
    let ticket = idle_hold();
    ticket.end();
    ticket.on_queued(Instant::now());
    ticket.on_handoff(grant(HANDOFF_LEASE));
    ticket.on_granted(grant(LEASE), Instant::now());
    ticket.on_renewed(grant(LEASE), Instant::now());
    assert!(ticket.is_ended() && !ticket.is_held());
}

/// Every other test relies on these assertions to notice a transition that breaks a field's rule.
#[test]
#[should_panic(expected = "Ended is final")]
fn reviving_an_ended_ticket_fails_an_assertion() {
    let ticket = idle_hold();
    let held = ticket.modify(|state| *state);
    ticket.end();
    held.assert_follows(&ticket.modify(|state| *state));
}

/// The event does not say when the handoff happened, only that it followed the last `Queued`.
#[tokio::test(start_paused = true)]
async fn handoff_lease_counts_from_the_last_queued_request() {
    let ticket = new_ticket();
    advance(TRUSTED_HANDOFF - SECOND - MILLI).await;
    ticket.on_queued(sent_before(SECOND).await);
    advance(SECOND).await;
    ticket.on_handoff(grant(HANDOFF_LEASE));
    assert_eq!(ticket.remaining(), TRUSTED_HANDOFF - 2 * SECOND);
}

/// The ticket may have been handed the lock, lost it and queued again, all before the event arrives.
#[tokio::test(start_paused = true)]
async fn late_queued_reply_does_not_make_an_expired_handoff_look_fresh() {
    for silence in [TRUSTED_HANDOFF, 2 * HANDOFF_LEASE] {
        let ticket = new_ticket();
        advance(silence).await;
        ticket.on_queued(Instant::now());
        ticket.on_handoff(grant(HANDOFF_LEASE));
        assert!(!ticket.is_held(), "after {silence:?}");
    }
}

/// With less, a short stall would cost the new holder its lock.
#[tokio::test(start_paused = true)]
async fn handoff_is_used_only_if_half_of_its_lease_is_left() {
    let (prompt, late) = (new_ticket(), new_ticket());
    advance(TRUSTED_HANDOFF - HANDOFF_LEASE / 2).await;
    prompt.on_handoff(grant(HANDOFF_LEASE));
    assert!(prompt.is_held());

    advance(MILLI).await;
    assert_completed_by(late.woken(), || late.on_handoff(grant(HANDOFF_LEASE)));
    assert!(late.is_waiting(), "it must request the full lease first");
}

#[tokio::test(start_paused = true)]
async fn late_handoff_event_does_not_shorten_a_full_lease() {
    let ticket = idle_hold();
    ticket.on_handoff(grant(HANDOFF_LEASE));
    assert_eq!(ticket.remaining(), TRUSTED_LEASE);
}

/// The lock would stay unused until the waiter's next recheck.
#[tokio::test(start_paused = true)]
async fn earlier_queued_reply_does_not_undo_a_handoff() {
    for delay in [Duration::ZERO, SECOND] {
        let ticket = new_ticket();
        let sent_at = sent_before(delay).await;
        ticket.on_handoff(grant(HANDOFF_LEASE));
        ticket.on_queued(sent_at);
        assert!(ticket.is_held(), "after {delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn queued_reply_after_unused_handoff_resumes_waiting() {
    let ticket = new_ticket();
    ticket.on_handoff(grant(HANDOFF_LEASE));
    advance(4 * SECOND).await;
    assert!(ticket.is_held());
    assert_eq!(ticket.begin_use(), None, "the remaining lease is too short");

    // The server has lost its data in the meantime.
    ticket.on_queued(Instant::now());
    assert!(ticket.is_waiting());

    ticket.on_handoff(grant(HANDOFF_LEASE));
    assert!(!ticket.is_held(), "the event may repeat the first handoff");
}

/// A ticket that is neither held nor waiting would repeat its request without a pause.
#[tokio::test(start_paused = true)]
async fn any_queued_reply_resumes_waiting_once_a_handoff_has_expired() {
    let ticket = new_ticket();
    let sent_at = sent_before(SECOND).await;
    ticket.on_handoff(grant(HANDOFF_LEASE));
    advance(HANDOFF_LEASE).await;
    ticket.on_queued(sent_at);
    assert!(ticket.is_waiting());
}
