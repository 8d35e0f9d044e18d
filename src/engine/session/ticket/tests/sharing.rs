//! When a task may start to use a hold, and when the hold passes between the tasks of one client.

use super::*;
use crate::protocol::LOCAL_HANDOFF_WINDOW;

/// This bounds how long new guards are created under a hold that the backend has lost.
#[tokio::test(start_paused = true)]
async fn hold_gets_no_new_user_a_third_of_a_lease_after_its_last_confirmation() {
    const SHORT_LEASE: Duration = Duration::from_secs(6);
    for confirmation in ["handoff", "grant", "renewal"] {
        let ticket = Ticket::new(request(SHORT_LEASE), 1, Instant::now);
        match confirmation {
            "handoff" => ticket.on_handoff(grant(HANDOFF_LEASE)),
            _ => ticket.on_granted(grant(SHORT_LEASE), Instant::now()),
        }
        if confirmation == "renewal" {
            advance(SECOND).await;
            ticket.on_renewed(grant(SHORT_LEASE), Instant::now());
        }
        advance(2 * SECOND - MILLI).await;
        assert!(ticket.is_shareable(), "{confirmation}");
        assert_eq!(ticket.begin_use(), Some(TOKEN), "{confirmation}");
        ticket.end_use();

        for _ in 0..2 {
            advance(MILLI).await;
            assert!(ticket.is_held() && !ticket.is_shareable(), "{confirmation}");
            assert_eq!(ticket.begin_use(), None, "{confirmation}");
        }
    }
}

/// The task would lose the lock if its first renewal failed.
#[tokio::test(start_paused = true)]
async fn hold_that_is_about_to_expire_gets_no_user() {
    let margin = HANDOFF_LEASE / 3;
    for left in [margin + MILLI, margin, MILLI] {
        let ticket = new_ticket();
        ticket.on_granted(grant(LEASE), sent_before(TRUSTED_LEASE - left).await);
        assert_eq!(ticket.begin_use().is_some(), left > margin, "{left:?}");
    }
}

/// Acquiring it again would cost a release and a request.
#[tokio::test(start_paused = true)]
async fn uncontended_hold_passes_to_the_next_task() {
    for pass_on in [Ticket::try_hand_off, Ticket::end_use] {
        let ticket = used_hold();
        advance(SECOND).await;
        assert!(pass_on(&ticket));
        assert!(!ticket.is_in_use());
        assert_eq!(ticket.begin_use(), Some(TOKEN));
    }
}

/// Otherwise the tasks of one client could starve every other client.
#[tokio::test(start_paused = true)]
async fn contended_hold_passes_on_only_briefly_after_its_grant() {
    let window = LOCAL_HANDOFF_WINDOW;
    for may_pass_on in [Ticket::is_shareable, Ticket::try_hand_off, Ticket::end_use] {
        for age in [window - MILLI, window, SECOND] {
            let ticket = used_hold();
            ticket.on_contended();
            advance(age).await;
            assert_eq!(may_pass_on(&ticket), age < window, "{age:?}");
        }
    }
}

/// The client would not hear of a waiter, and could starve it.
#[tokio::test(start_paused = true)]
async fn hold_does_not_pass_on_after_a_disconnect() {
    let ticket = used_hold();
    advance(SECOND).await;
    ticket.on_disconnected();
    assert!(!ticket.is_shareable());
    assert_eq!(ticket.wanted_for(), None, "no waiter was reported");
}

/// The next task would neither wait for the guard's requests nor exceed a token that they raised.
#[tokio::test(start_paused = true)]
async fn pinned_hold_does_not_pass_on() {
    let ticket = used_hold().pin();
    assert!(!ticket.is_shareable());
    assert!(!ticket.try_hand_off());
    assert!(!ticket.end_use());
}

/// A reconnect expires an idle hold, so `unlock` would report a loss that did not happen.
#[tokio::test(start_paused = true)]
async fn hold_that_cannot_pass_on_stays_in_use_until_its_release() {
    let ticket = used_hold();
    advance(SECOND).await;
    ticket.on_contended();
    assert!(!ticket.try_hand_off());
    ticket.mark_unconfirmed();
    assert!(ticket.end());
}

/// The next task would otherwise start at the back of the queue.
#[tokio::test(start_paused = true)]
async fn cancelled_waiter_passes_on_its_ticket_unless_that_has_ended() {
    let ticket = new_ticket();
    ticket.on_queued(Instant::now());
    assert!(ticket.end_use());
    ticket.end();
    assert!(!ticket.end_use());
}

/// Keeping it for a later task would block the waiter, or serve no task.
#[tokio::test(start_paused = true)]
async fn hold_is_retained_only_until_it_is_wanted_pinned_or_ended() {
    let ticket = idle_hold();
    assert_completed_by(ticket.unfit_to_retain(), || ticket.on_contended());
    let ticket = idle_hold();
    assert_completed_by(ticket.unfit_to_retain(), || ticket.clone().pin());
    let ticket = idle_hold();
    assert_completed_by(ticket.unfit_to_retain(), || ticket.end());
}

/// Tasks that share a hold get at most one token for each microsecond of it. More would outrun the
/// server's clock, from which tokens restart after data loss.
#[tokio::test(start_paused = true)]
async fn age_of_a_hold_counts_from_the_arrival_of_its_grant() {
    let ticket = new_ticket();
    ticket.on_granted(grant(LEASE), sent_before(SECOND).await);
    advance(2 * SECOND).await;
    ticket.on_renewed(grant(LEASE), Instant::now());
    assert_eq!(ticket.held_for(), 2 * SECOND);
}

/// The deadlock warning would name a task that no longer has the lock.
#[tokio::test(start_paused = true)]
async fn user_is_known_while_the_lock_is_held() {
    let other = tokio::spawn(async { User::current() }).await.unwrap();
    let ticket = used_hold();
    assert_eq!(ticket.user(), Some(User::current()));
    assert_ne!(ticket.user(), Some(other));

    advance(LEASE).await;
    assert_eq!(ticket.user(), None);
}

/// The exit of a program releases the holds without a guard, and must not release one under running work.
#[tokio::test(start_paused = true)]
async fn only_a_hold_that_a_task_uses_has_a_guard() {
    assert!(!idle_hold().has_guard());
    let ticket = used_hold();
    assert!(ticket.has_guard() && !ticket.is_background());
    ticket.move_to_background();
    assert!(!ticket.has_guard() && ticket.is_background());
}
