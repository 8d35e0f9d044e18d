//! When a holder is told that it has lost the lock, and for which reason.

use tokio::time::timeout;

use super::*;

#[tokio::test(start_paused = true)]
async fn holder_is_told_at_once_that_the_backend_has_forgotten_it() {
    let ticket = used_hold();
    assert_eq!(ticket.loss_reason(), None);
    assert_completed_by(ticket.lost(), || ticket.on_not_held(Instant::now()));
    assert_eq!(ticket.loss_reason(), Some(LossReason::Forgotten));

    ticket.on_granted(grant(LEASE), Instant::now());
    assert!(!ticket.is_held(), "a loss is final");
}

/// The holder would abort its work although it has the lock.
#[tokio::test(start_paused = true)]
async fn loss_from_before_a_grant_is_ignored() {
    let ticket = new_ticket();
    let sent_at = sent_before(SECOND).await;
    ticket.on_granted(grant(LEASE), Instant::now());
    ticket.begin_use();
    ticket.on_not_held(sent_at);
    assert!(ticket.is_held());
    assert_eq!(ticket.loss_reason(), None);
}

/// No task relied on it, so the next one acquires the lock instead of failing.
#[tokio::test(start_paused = true)]
async fn idle_hold_that_the_backend_may_have_lost_is_requested_again() {
    let doubts: [fn(&Ticket); 2] = [
        |ticket| ticket.on_not_held(Instant::now()),
        Ticket::mark_unconfirmed,
    ];
    for doubt in doubts {
        let ticket = idle_hold();
        doubt(&ticket);
        assert_eq!(ticket.begin_use(), None);
        assert_eq!(ticket.loss_reason(), None);
        assert!(!ticket.is_ended() && !ticket.is_overdue());

        ticket.on_granted(grant(LEASE), Instant::now());
        assert_eq!(ticket.begin_use(), Some(TOKEN));
    }
}

#[tokio::test(start_paused = true)]
async fn holder_keeps_its_lock_through_a_reconnect() {
    let ticket = used_hold();
    ticket.on_disconnected();
    ticket.mark_unconfirmed();
    assert_eq!(ticket.remaining(), TRUSTED_LEASE);
    assert!(!ticket.needs_revalidation());
}

#[tokio::test(start_paused = true)]
async fn holder_is_told_when_its_renewed_lease_expires() {
    let ticket = used_hold();
    let mut lost = pin!(ticket.lost());
    assert!(timeout(10 * SECOND, &mut lost).await.is_err());
    ticket.on_renewed(grant(LEASE), Instant::now());
    assert!(timeout(TRUSTED_LEASE - SECOND, &mut lost).await.is_err());
    assert!(!ticket.is_overdue());

    assert!(timeout(2 * SECOND, lost).await.is_ok());
    assert_eq!(ticket.loss_reason(), Some(LossReason::Expired));
    assert!(ticket.is_overdue(), "the watchdog must release it");
}

/// Otherwise `unlock` would report success for work that ran without the lock.
#[tokio::test(start_paused = true)]
async fn expiry_that_nothing_has_noticed_is_reported_when_the_use_ends() {
    for finish in [Ticket::end, Ticket::end_use] {
        let ticket = used_hold();
        advance(LEASE).await;
        assert!(!finish(&ticket));
        assert_eq!(ticket.loss_reason(), Some(LossReason::Expired));
    }
}

#[tokio::test(start_paused = true)]
async fn end_confirms_only_a_hold_that_a_task_acquired() {
    assert!(used_hold().end());
    assert!(!idle_hold().end());
    assert!(!new_ticket().end());
}

#[tokio::test(start_paused = true)]
async fn renewals_do_not_extend_max_hold() {
    let ticket = used_hold();
    ticket.set_deadline(15 * SECOND);
    advance(10 * SECOND).await;
    ticket.on_renewed(grant(LEASE), Instant::now());
    assert_eq!(ticket.remaining(), 5 * SECOND);

    advance(5 * SECOND).await;
    assert!(!ticket.is_held());
    assert_eq!(ticket.loss_reason(), Some(LossReason::MaxHold));
}

/// An operator who sees `MaxHold` looks for slow work, and would overlook the failed renewals.
#[tokio::test(start_paused = true)]
async fn max_hold_is_not_blamed_unless_it_came_before_the_expiry() {
    for limit in [TRUSTED_LEASE, LEASE + SECOND] {
        let ticket = used_hold();
        ticket.set_deadline(limit);
        advance(2 * LEASE).await;
        assert_eq!(ticket.loss_reason(), Some(LossReason::Expired), "{limit:?}");
    }
}

/// A multi-lock limits each hold while it waits for the others. Its guard must not inherit that limit.
#[tokio::test(start_paused = true)]
async fn cleared_deadline_does_not_end_the_hold() {
    let ticket = used_hold();
    ticket.set_deadline(SECOND);
    ticket.clear_deadline();
    assert_eq!(ticket.remaining(), TRUSTED_LEASE);
}

/// Work that has completed under the lock would be reported as lost, and might be repeated.
#[tokio::test(start_paused = true)]
async fn hold_that_its_own_finish_removed_is_not_lost() {
    let ticket = used_hold();
    ticket.on_release_sent();
    ticket.on_not_held(Instant::now());
    assert!(ticket.is_held());

    advance(LEASE).await;
    ticket.on_finished();
    assert!(ticket.is_ended());
    assert_eq!(ticket.loss_reason(), None);
}

/// A multi-lock's guard asks its tickets again only when this count changes.
#[tokio::test(start_paused = true)]
async fn loss_before_the_end_of_the_lease_is_announced_to_multi_locks() {
    let losses: [fn(&Ticket); 2] = [|ticket| ticket.on_not_held(Instant::now()), Ticket::abandon];
    // Repeated, because concurrent tests raise the count too.
    for lose in losses.repeat(100) {
        let (ticket, before) = (used_hold(), Ticket::early_losses());
        lose(&ticket);
        assert!(!ticket.is_held());
        assert!(Ticket::early_losses() > before);
    }
}
