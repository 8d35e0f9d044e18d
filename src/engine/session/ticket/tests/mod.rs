use super::*;
use crate::protocol::{Grant, HANDOFF_LEASE, Kind};

fn new_ticket() -> Ticket {
    let lease = Duration::from_secs(30);
    let request = Request::new("lock".into(), "client:1".into(), Kind::Exclusive, 1, lease);
    Ticket::new(request, 1, Instant::now)
}

#[test]
fn event_before_the_grant_means_a_waiter_unless_the_ticket_was_queued() {
    for is_queued in [false, true] {
        let ticket = new_ticket();
        if is_queued {
            ticket.on_queued(Instant::now());
        }
        ticket.on_contended();
        let grant = Grant {
            token: 1,
            is_contended: false,
            lease: HANDOFF_LEASE,
        };
        ticket.on_granted(grant, Instant::now());
        assert_eq!(ticket.wanted_for().is_none(), is_queued);
    }
}

#[tokio::test(start_paused = true)]
async fn queued_reply_after_unused_handoff_resumes_waiting() {
    let ticket = new_ticket();
    ticket.on_handoff(Grant {
        token: 1,
        is_contended: false,
        lease: HANDOFF_LEASE,
    });
    tokio::time::advance(Duration::from_secs(4)).await;
    assert!(ticket.is_held());
    assert_eq!(ticket.begin_use(), None, "the remaining lease is too short");

    // The server has lost its data in the meantime.
    ticket.on_queued(Instant::now());
    assert!(ticket.is_waiting());
}
