//! When a waiter repeats its request, and when a holder learns of a waiter.

use super::*;

fn queued_ticket() -> Arc<Ticket> {
    let ticket = new_ticket();
    ticket.on_queued(Instant::now());
    ticket
}

/// Otherwise the waiter would sleep until its next recheck.
#[tokio::test(start_paused = true)]
async fn waiter_is_woken_by_a_handoff_a_recheck_or_its_end() {
    let ticket = queued_ticket();
    assert_completed_by(ticket.woken(), || ticket.on_handoff(grant(HANDOFF_LEASE)));
    let ticket = queued_ticket();
    assert_completed_by(ticket.woken(), || ticket.on_recheck());
    let ticket = queued_ticket();
    assert_completed_by(ticket.woken(), || ticket.end());
}

/// An earlier request may have missed the release that the backend wants the waiter to see.
#[tokio::test(start_paused = true)]
async fn recheck_is_answered_only_by_a_later_request() {
    let ticket = queued_ticket();
    let sent_at = sent_before(SECOND).await;
    ticket.on_recheck();
    ticket.on_queued(sent_at);
    assert!(is_ready(ticket.woken()));

    ticket.on_queued(Instant::now());
    assert!(!is_ready(ticket.woken()));
}

/// A waiter that rechecks rarely would lose its place. Any other answers with its next recheck.
#[tokio::test(start_paused = true)]
async fn only_a_relaxed_waiter_answers_a_liveness_check_at_once() {
    for is_relaxed in [false, true] {
        let ticket = queued_ticket();
        ticket.announce_relaxed(is_relaxed);
        ticket.on_contended();
        assert_eq!(is_ready(ticket.woken()), is_relaxed);
    }
}

/// The earlier request may have been lost with the server's data, and its place in the queue with it.
#[tokio::test(start_paused = true)]
async fn request_from_before_a_reconnect_is_not_relied_on() {
    let ticket = queued_ticket();
    let sent_at = sent_before(SECOND).await;
    assert!(!ticket.is_unconfirmed_since(sent_at));

    ticket.mark_unconfirmed();
    assert!(ticket.is_unconfirmed_since(sent_at));
    assert!(!ticket.is_unconfirmed_since(Instant::now()));
}

/// A multi-lock adds it to its wait for the next name, which would be too short on a slow network.
#[tokio::test(start_paused = true)]
async fn round_trip_is_that_of_the_latest_request() {
    let ticket = new_ticket();
    ticket.on_queued(sent_before(2 * SECOND).await);
    assert_eq!(ticket.round_trip(), 2 * SECOND);
    ticket.on_granted(grant(LEASE), sent_before(SECOND).await);
    assert_eq!(ticket.round_trip(), SECOND);
}

/// A holder that missed the report would keep the lock among its own tasks, and starve the waiter.
#[tokio::test(start_paused = true)]
async fn holder_learns_of_a_waiter_from_a_grant_a_renewal_or_an_event() {
    let reports: [fn(&Ticket); 3] = [
        |ticket| ticket.on_granted(contended_grant(), Instant::now()),
        |ticket| ticket.on_renewed(contended_grant(), Instant::now()),
        Ticket::on_contended,
    ];
    for report in reports {
        let ticket = queued_ticket();
        ticket.on_granted(grant(LEASE), Instant::now());
        assert!(!ticket.is_contended());
        assert_completed_by(ticket.wanted(), || report(&ticket));
        assert!(ticket.is_contended());
    }
}

/// Repeated reports must not postpone the eviction of a load that blocks a writer.
#[tokio::test(start_paused = true)]
async fn wait_of_another_client_counts_from_its_first_report() {
    let ticket = used_hold();
    ticket.on_contended();
    advance(SECOND).await;
    ticket.on_contended();
    assert_eq!(ticket.wanted_for(), Some(SECOND));
}

#[test]
fn event_before_the_grant_means_a_waiter_unless_the_ticket_was_queued() {
    for is_queued in [false, true] {
        let ticket = new_ticket();
        if is_queued {
            ticket.on_queued(Instant::now());
        }
        ticket.on_contended();
        ticket.on_granted(grant(HANDOFF_LEASE), Instant::now());
        assert_eq!(ticket.wanted_for().is_none(), is_queued);
    }
}

/// The event was a liveness check that overtook the reply, so no load must be evicted for it.
#[tokio::test(start_paused = true)]
async fn event_before_the_first_queued_reply_means_no_waiter() {
    let ticket = new_ticket();
    ticket.on_contended();
    ticket.on_queued(Instant::now());
    ticket.on_granted(grant(LEASE), Instant::now());
    assert_eq!(ticket.wanted_for(), None);
}
