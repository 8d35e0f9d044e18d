//! Keeps the [probes](CallProbe) of a client's waiting calls in the backend.
//!
//! Calls with the same probe share one ticket, and the last of them withdraws it. They repeat its
//! request themselves, instead of the watchdog, so it expires once none of them is polled. A probe that
//! is lost or refused is only missing until its next request, and is not reported.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::Instant;

use super::table::LockTable;
use crate::engine::lease::owned::OwnedTicket;
use crate::protocol::signal::CallProbe;
use crate::protocol::{BackendError, Feature, Kind, TicketTags};
use crate::sync::MutexExt;

/// For how long a probe can outlive its process. It is requested again after two thirds of that.
const LEASE: Duration = Duration::from_secs(15);

const MAX_CONCURRENT_POSTS: usize = 64;

/// The probes of all of a client's calls.
#[derive(Default)]
pub(super) struct CallProbes(Mutex<HashMap<CallProbe, Weak<SharedProbe>>>);

/// The probes of one waiting call. Dropping this withdraws those that no other call shares.
pub struct PostedProbes<'a> {
    table: &'a Arc<LockTable>,
    probes: BTreeMap<CallProbe, Arc<SharedProbe>>,
}

struct SharedProbe {
    table: Arc<LockTable>,
    probe: CallProbe,
    post: AsyncMutex<Post>,
}

struct Post {
    hold: OwnedTicket,
    due_at: Instant,
}

impl<'a> PostedProbes<'a> {
    pub fn new(table: &'a Arc<LockTable>) -> Self {
        Self {
            table,
            probes: BTreeMap::new(),
        }
    }

    /// Posts `probes`, and withdraws the others. Returns whether any of them is new to this call.
    pub async fn update(&mut self, probes: BTreeSet<CallProbe>) -> bool {
        self.probes.retain(|probe, _| probes.contains(probe));
        let has_new = self.probes.len() < probes.len();
        for probe in probes {
            self.probes.entry(probe).or_insert_with(|| SharedProbe::join(self.table, probe));
        }
        let posts: Vec<_> = self.probes.values().map(|it| it.post_if_due().boxed()).collect();
        stream::iter(posts).buffer_unordered(MAX_CONCURRENT_POSTS).count().await;
        has_new
    }
}

impl SharedProbe {
    fn join(table: &Arc<LockTable>, probe: CallProbe) -> Arc<Self> {
        let mut known = table.call_probes.0.lock_unpoisoned();
        if let Some(shared) = known.get(&probe).and_then(Weak::upgrade) {
            return shared;
        }
        let session = &table.session;
        let lease = match session.capabilities().supports(Feature::PerLockLeases) {
            true => LEASE,
            false => session.config.lease,
        };
        let tags = TicketTags {
            label: Some(probe.awaited.to_string().into()),
            ..TicketTags::default()
        };
        let name = probe.held.to_string().into();
        let ticket = session.register(name, Kind::Read, 1, None, lease, &tags);
        let shared = Arc::new(Self {
            table: table.clone(),
            probe,
            post: AsyncMutex::new(Post {
                hold: OwnedTicket::new(session.clone(), ticket),
                due_at: Instant::now(),
            }),
        });
        known.insert(probe, Arc::downgrade(&shared));
        shared
    }

    /// Does not wait for another call's request, because that call may no longer be polled.
    async fn post_if_due(&self) {
        let now = Instant::now();
        if let Ok(mut post) = self.post.try_lock()
            && post.due_at <= now
            // After a transient error it stays due, or it would expire before its next request.
            && !matches!(post.hold.hold_unused().await, Err(BackendError::Transient(_)))
        {
            post.due_at = now + LEASE.min(post.hold.ticket.request.lease) * 2 / 3;
        }
    }
}

impl Drop for SharedProbe {
    fn drop(&mut self) {
        let mut known = self.table.call_probes.0.lock_unpoisoned();
        // A new one may have replaced this one already.
        if known.get(&self.probe).is_some_and(|it| it.strong_count() == 0) {
            known.remove(&self.probe);
        }
    }
}
