//! The requests that have not been sent yet, and the choice of the next statement.
//!
//! A pipeline takes the requests in order. Without one, a request would wait a round trip for each
//! statement ahead of it, so there are two exceptions:
//!
//! * Every other statement may take renewals from anywhere in the backlog, which could otherwise
//!   outlast a lease.
//! * Listings get every other one of the remaining statements while anything else waits. Each
//!   blocked cache write sends some, and they would hold up unrelated locks. A listing changes
//!   nothing, so it can be overtaken, but it overtakes nothing itself.
//!
//! All other requests keep their order. If a release overtook a fenced write, the next holder could
//! read the old value.

use std::collections::{HashSet, VecDeque};
use std::iter;

use tokio::sync::mpsc::UnboundedReceiver;

use super::batch::{Batch, MAX_BATCH_SIZE, QueuedCall};

pub struct Backlog {
    incoming: UnboundedReceiver<QueuedCall>,
    waiting: VecDeque<QueuedCall>,
    /// Whether the latest statement took renewals out of order.
    renewals_went_first: bool,
    /// Whether the latest of the other statements was a listing.
    listing_went_last: bool,
}

impl Backlog {
    pub fn new(incoming: UnboundedReceiver<QueuedCall>) -> Self {
        Self {
            incoming,
            waiting: VecDeque::new(),
            renewals_went_first: false,
            listing_went_last: false,
        }
    }

    /// Waits until there is a request, and collects all that have arrived. Cancel safe.
    pub async fn fill(&mut self) {
        if self.waiting.is_empty() {
            self.waiting.extend(self.incoming.recv().await);
        }
        self.waiting.extend(iter::from_fn(|| self.incoming.try_recv().ok()));
    }

    /// Returns the requests of a batch that was rolled back to the front.
    pub fn put_back(&mut self, jobs: Vec<QueuedCall>) {
        for job in jobs.into_iter().rev() {
            self.waiting.push_front(job);
        }
    }

    /// Takes as many of the oldest requests as can share a statement.
    pub fn next_in_order(&mut self) -> Option<Batch> {
        self.discard_obsolete();
        self.take(self.oldest_batch(|_| true))
    }

    /// Like [`Backlog::next_in_order`], with the exceptions for renewals and listings.
    pub fn next_alternating(&mut self) -> Option<Batch> {
        self.discard_obsolete();
        let others = self.oldest_batch(|job| !job.is_listing());
        let is_listing_next =
            self.waiting.front()?.is_listing() && (!self.listing_went_last || others.is_empty());
        let regular = if is_listing_next { vec![0] } else { others };

        let renewals = if !self.renewals_went_first && self.leaves_renewal_behind(&regular) {
            self.take(self.renewals())
        } else {
            None
        };
        self.renewals_went_first = renewals.is_some();
        renewals.or_else(|| {
            self.listing_went_last = is_listing_next;
            self.take(regular)
        })
    }

    fn discard_obsolete(&mut self) {
        while self.waiting.front().is_some_and(QueuedCall::is_obsolete) {
            self.waiting.pop_front();
        }
    }

    /// Returns the positions of as many of the oldest eligible requests as can share a statement.
    fn oldest_batch(&self, is_eligible: fn(&QueuedCall) -> bool) -> Vec<usize> {
        let eligible = self.waiting.iter().enumerate().filter(|(_, job)| is_eligible(job));
        let oldest = eligible.take(MAX_BATCH_SIZE);
        let batchable = oldest.clone().take_while(|(_, job)| job.is_batchable()).count();
        oldest.take(batchable.max(1)).map(|(position, _)| position).collect()
    }

    fn leaves_renewal_behind(&self, batch: &[usize]) -> bool {
        let mut jobs = self.waiting.iter().enumerate();
        jobs.any(|(position, job)| job.is_renewal() && !batch.contains(&position))
    }

    /// Returns the positions of a batch of renewals. A renewal changes only its own ticket, so it
    /// can overtake any request for another.
    fn renewals(&self) -> Vec<usize> {
        let (mut overtaken, mut positions) = (HashSet::new(), Vec::new());
        for (position, job) in self.waiting.iter().enumerate() {
            if positions.len() == MAX_BATCH_SIZE {
                break;
            }
            if job.is_renewal() && job.tickets().all(|ticket| !overtaken.contains(ticket)) {
                positions.push(position);
            } else {
                overtaken.extend(job.tickets());
            }
        }
        positions
    }

    /// Removes the requests at `positions`, which must be in ascending order.
    fn take(&mut self, positions: Vec<usize>) -> Option<Batch> {
        let positions = positions.into_iter().enumerate();
        let jobs = positions.filter_map(|(taken, at)| self.waiting.remove(at - taken));
        Batch::new(jobs.collect())
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::unbounded_channel;
    use tokio::sync::oneshot;

    use super::super::batch::QueryKind::{self, Listing, Read, Write};
    use super::super::batch::{Command, LockCall};
    use super::*;
    use crate::protocol::Operation::{self, Acquire, Release, Renew, Transfer};
    use crate::protocol::Request;

    fn lock(operation: Operation, number: usize) -> Command {
        let request = Request::for_ticket("a", &format!("b:{number}"));
        Command::Lock(LockCall::new(operation, "a".to_owned(), &request))
    }

    fn query(kind: QueryKind, number: usize) -> Command {
        Command::Query {
            kind,
            sql: "",
            params: vec![format!("b:{number}")],
        }
    }

    /// Returns the numbers of the commands in each statement that a pooler receives.
    async fn statements(commands: impl IntoIterator<Item = Command>) -> Vec<Vec<usize>> {
        let (jobs, incoming) = unbounded_channel();
        let mut callers = Vec::new();
        for command in commands {
            let (reply, caller) = oneshot::channel();
            callers.push(caller);
            assert!(jobs.send(QueuedCall::new(command, reply)).is_ok());
        }
        let mut backlog = Backlog::new(incoming);
        backlog.fill().await;
        let number = |job: &QueuedCall| {
            job.params().find_map(|param| param.strip_prefix("b:")?.parse().ok()).unwrap()
        };
        iter::from_fn(|| backlog.next_alternating())
            .map(|batch| batch.jobs().iter().map(number).collect())
            .collect()
    }

    #[tokio::test]
    async fn requests_that_fit_one_statement_keep_their_order() {
        let sent = statements([lock(Acquire, 0), lock(Renew, 1), lock(Release, 2)]).await;
        assert_eq!(sent, [[0, 1, 2]]);
    }

    #[tokio::test]
    async fn renewals_alternate_with_the_oldest_requests() {
        let transfers = (0..3).map(|number| lock(Transfer, number));
        let sent = statements(transfers.chain((3..100).map(|number| lock(Renew, number)))).await;
        let expected = [3..51, 0..1, 51..99, 1..2, 99..100, 2..3].map(Vec::from_iter);
        assert_eq!(sent, expected);
    }

    #[tokio::test]
    async fn renewal_does_not_overtake_a_request_for_its_ticket() {
        let others = [lock(Transfer, 0), lock(Release, 1)];
        let sent = statements(others.into_iter().chain([lock(Renew, 1), lock(Renew, 2)])).await;
        assert_eq!(sent, [vec![2], vec![0], vec![1, 1]]);
    }

    #[tokio::test]
    async fn listings_alternate_with_the_requests_behind_them() {
        let listings = (0..4).map(|number| query(Listing, number));
        let sent = statements(listings.chain((4..100).map(|number| lock(Acquire, number)))).await;
        let expected = [0..1, 4..52, 1..2, 52..100, 2..3, 3..4].map(Vec::from_iter);
        assert_eq!(sent, expected);
    }

    #[tokio::test]
    async fn release_overtakes_only_listings() {
        for kind in [Write, Read] {
            let listings = (0..3).map(|number| query(Listing, number));
            let sent = statements(listings.chain([query(kind, 3), lock(Release, 4)])).await;
            assert_eq!(sent, [[0], [3], [1], [4], [2]]);
        }
    }

    #[tokio::test]
    async fn listing_overtakes_nothing() {
        let earlier = [query(Write, 0), lock(Release, 1)];
        let sent = statements(earlier.into_iter().chain([query(Listing, 2)])).await;
        assert_eq!(sent, [[0], [1], [2]]);
    }

    #[tokio::test]
    async fn renewals_take_no_turn_from_the_requests_behind_listings() {
        let listings = (0..2).map(|number| query(Listing, number));
        let renewals = (3..147).map(|number| lock(Renew, number));
        let sent = statements(listings.chain([lock(Transfer, 2)]).chain(renewals)).await;
        let expected = [3..51, 0..1, 51..99, 2..3, 99..147, 1..2].map(Vec::from_iter);
        assert_eq!(sent, expected);
    }
}
