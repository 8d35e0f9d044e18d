//! Lists the probes that detect cycles. A client's tasks share each listing.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use lru::LruCache;
use tokio::time::Instant;

use super::Session;
use super::sightings::Sightings;
use crate::protocol::signal::PROBE_PREFIX;
use crate::protocol::{LockInfo, TicketInfo};
use crate::sync::MutexExt;

pub(super) struct ProbeListings {
    /// The latest listing of each lock, in the order of their requests.
    latest: Mutex<LruCache<Arc<str>, ProbeListing>>,
    sightings: Arc<Sightings>,
}

#[derive(Clone)]
pub struct ProbeListing {
    pub sent_at: Instant,
    /// Only the queues that have probes, without their other waiters or any abandoned probe.
    queues: Shared<BoxFuture<'static, Arc<[LockInfo]>>>,
}

impl Default for ProbeListings {
    fn default() -> Self {
        Self {
            latest: Mutex::new(LruCache::unbounded()),
            sightings: Arc::default(),
        }
    }
}

impl Session {
    /// Lists `lock`, unless this client has done so within `interval`.
    pub fn list_probes(&self, lock: &Arc<str>, interval: Duration) -> ProbeListing {
        let mut listings = self.probes.latest.lock_unpoisoned();
        while listings.peek_lru().is_some_and(|(_, it)| it.sent_at.elapsed() >= interval) {
            listings.pop_lru();
        }
        if let Some(listing) = listings.peek(lock) {
            return listing.clone();
        }
        let (backend, name) = (self.backend.clone(), lock.clone());
        let (sightings, sent_at) = (self.probes.sightings.clone(), Instant::now());
        let task = self.tasks.spawn_cancellable(async move {
            // After an error, the wait itself reports or outlasts the outage.
            let Ok(queues) = backend.inspect_named(&name).await else {
                return Arc::default();
            };
            let mut queues: Vec<_> = queues.into_iter().filter_map(only_probes).collect();
            sightings.remove_abandoned(name, &mut queues, sent_at, interval);
            queues.into()
        });
        let listing = ProbeListing {
            sent_at,
            queues: task.map(Result::unwrap_or_default).boxed().shared(),
        };
        listings.put(lock.clone(), listing.clone());
        listing
    }
}

impl ProbeListing {
    /// Returns the labels of the probes that wait for the hold of `ticket`.
    pub async fn labels_behind(self, ticket: &str) -> Vec<Arc<str>> {
        let queues = self.queues.await;
        let own = queues.iter().filter(|queue| queue.holders.iter().any(|it| it.ticket == ticket));
        let probes = own.flat_map(|queue| &queue.waiters);
        probes.filter_map(|probe| probe.label.as_deref().map(Arc::from)).collect()
    }

    /// Returns the labels of the probes that hold the lock.
    pub async fn held_labels(self) -> Vec<String> {
        let queues = self.queues.await;
        let probes = queues.iter().flat_map(|queue| &queue.holders).filter(|it| is_probe(it));
        probes.filter_map(|probe| probe.label.clone()).collect()
    }
}

fn only_probes(mut queue: LockInfo) -> Option<LockInfo> {
    queue.waiters.retain(is_probe);
    (!queue.waiters.is_empty() || queue.holders.iter().any(is_probe)).then_some(queue)
}

fn is_probe(ticket: &TicketInfo) -> bool {
    ticket.label.as_ref().is_some_and(|label| label.starts_with(PROBE_PREFIX))
}
