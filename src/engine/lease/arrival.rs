//! Which of a client's waiters for one lock is ahead of which.
//!
//! Age alone does not tell: requests from two threads can overtake each other, a request can fail and
//! be repeated, and an evicted waiter may join at the back. Positions alone do not either, because they
//! date from different times.

use std::cmp::Ordering;

use tokio::time::Instant;

/// How a ticket joined the backend's queue.
#[derive(Clone, Copy)]
pub struct Arrival {
    /// See [`Ticket::sequence`](crate::engine::session::ticket::Ticket::sequence).
    sequence: u64,
    sent_at: Instant,
    replied_at: Instant,
    first_position: u64,
    latest_position: u64,
    /// The ticket has lost its position, and joined again at the back.
    was_demoted: bool,
}

impl Arrival {
    /// Returns the arrival after a `Queued` reply. `previous` may be that of a replaced ticket.
    pub fn after_reply(
        previous: Option<&Self>,
        sequence: u64,
        sent_at: Instant,
        position: u64,
    ) -> Self {
        match previous.filter(|previous| previous.is_of(sequence)) {
            Some(&previous) if position <= previous.latest_position => Self {
                latest_position: position,
                ..previous
            },
            previous => Self {
                sequence,
                sent_at,
                replied_at: Instant::now(),
                first_position: position,
                latest_position: position,
                was_demoted: previous.is_some(),
            },
        }
    }

    pub fn is_of(&self, sequence: u64) -> bool {
        self.sequence == sequence
    }

    /// Returns whether this ticket is ahead of `other` in the queue, as far as that is known.
    pub fn precedes(&self, other: &Self) -> bool {
        let is_ahead = self.replied_at <= other.sent_at
            || (self.sent_at < other.replied_at && self.first_position <= other.first_position);
        // The queue can move between concurrent requests, so their ages have to agree.
        let is_older = match self.sequence.cmp(&other.sequence) {
            Ordering::Less => true,
            Ordering::Equal => false,
            Ordering::Greater => other.was_demoted,
        };
        is_ahead && is_older
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    async fn reply(previous: Option<&Arrival>, sequence: u64, position: u64) -> Arrival {
        let sent_at = Instant::now();
        advance(Duration::from_millis(1)).await;
        Arrival::after_reply(previous, sequence, sent_at, position)
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_are_ordered_by_position() {
        let sent_at = Instant::now();
        advance(Duration::from_millis(1)).await;
        let [overtaken, second, third] = [(1, 6), (2, 5), (3, 7)]
            .map(|(sequence, position)| Arrival::after_reply(None, sequence, sent_at, position));
        assert!(!overtaken.precedes(&second));
        assert!(overtaken.precedes(&third) && second.precedes(&third));
        assert!(!second.precedes(&second));
    }

    #[tokio::test(start_paused = true)]
    async fn older_ticket_stays_ahead_until_its_position_rises() {
        let older = reply(None, 1, 9).await;
        let younger = reply(None, 2, 4).await;
        let older = reply(Some(&older), 1, 0).await;
        assert!(older.precedes(&younger));

        let demoted = reply(Some(&older), 1, 1).await;
        assert!(!demoted.precedes(&younger) && younger.precedes(&demoted));
        assert!(demoted.precedes(&reply(None, 3, 2).await));
    }

    /// Otherwise all of them would recheck after the backend has lost its queue.
    #[tokio::test(start_paused = true)]
    async fn tickets_that_are_demoted_together_have_a_new_order() {
        let (older, younger) = (reply(None, 1, 0).await, reply(None, 2, 1).await);
        let sent_at = Instant::now();
        advance(Duration::from_millis(1)).await;
        let younger = Arrival::after_reply(Some(&younger), 2, sent_at, 5);
        let older = Arrival::after_reply(Some(&older), 1, sent_at, 6);
        assert!(younger.precedes(&older) && !older.precedes(&younger));
        assert!(!younger.precedes(&younger));
    }
}
