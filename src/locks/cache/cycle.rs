//! Detects a lookup that waits for a writer which, in any process, waits for the lookup's caller.
//!
//! No timer can tell such a cycle from a slow write, so this follows the waits (edge chasing; Chandy,
//! Misra and Haas, 1983). A lookup that is blocked within a lock queues a *probe* for its key: a
//! [`Signal`] whose label names that key. Whatever holds the key and is itself blocked finds the probe
//! among its waiters, and queues the same label for the lock that it waits for. If the label reaches a
//! lock of the lookup's caller, the cycle is real.
//!
//! A lookup passes on only labels above its own, so exactly one lookup of a cycle gives way.
//!
//! Some waits pass nothing on: those under a bare guard, in a load, on behalf of a caller in another
//! process, for a semaphore or for any one of several locks, in a polling client, and in older
//! clients. A multi-lock passes probes on to its first names only. A cycle through such a wait lasts
//! until the load's limit or the lookup's deadline.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use futures_util::{FutureExt, StreamExt, stream};
use tokio::time::{Instant, sleep};

use super::store::hash;
use crate::engine::cache_timing::{MIN_CYCLE_TIME, PROBE_INTERVAL};
use crate::engine::{Frames, GuardView, LockEntry, MAX_CONCURRENT_REQUESTS, Signal, Signals};
use crate::locks::lock::Lock;
use crate::protocol::{Feature, Kind};

const LABEL_PREFIX: &str = "lockwright:probe:";

/// A probe that waits for a lock of the caller.
struct Probe {
    label: Arc<str>,
    held: Arc<str>,
}

/// Completes if waiting for the read lock `key` is a deadlock, with the caller's lock in that cycle.
pub async fn detect(key: &LockEntry) -> Arc<str> {
    if !Frames::current().has_reentrant_caller() {
        return pending().await;
    }
    Box::pin(chase(key)).await
}

async fn chase(key: &LockEntry) -> Arc<str> {
    let own = Arc::<str>::from(format!("{LABEL_PREFIX}{:016x}", hash(&key.name)));
    let (started, mut signals) = (Instant::now(), Signals::new(key.session()));
    loop {
        signals.keep_until(Instant::now() + PROBE_INTERVAL).await;
        let held = awaited_locks();
        let mut labels = BTreeSet::from_iter(held.first().map(|_| own.clone()));
        for Probe { label, held } in probes_for(held).await {
            if label == own && started.elapsed() >= MIN_CYCLE_TIME {
                return held;
            }
            labels.extend(Some(label).filter(|label| *label > own));
        }
        let (lock, kind) = (&key.name, Kind::Read);
        let signal = |label| Signal {
            lock: lock.clone(),
            kind,
            label,
        };
        signals.replace(labels.into_iter().map(signal).collect()).await;
    }
}

impl Lock {
    /// Passes probes on for as long as an acquire of this lock waits within another. It
    /// sends no probe of its own, because only a lookup gives way.
    pub(in crate::locks) async fn relay_probes(&self) -> Infallible {
        let may_relay = Frames::current().has_reentrant_caller()
            && self.session().capabilities().supports(Feature::ContentionEvents)
            && !self.options.tags.is_for_cache
            && !self.has_choice();
        if !may_relay {
            return pending().await;
        }
        // Most waits end before this, and then allocate nothing.
        sleep(PROBE_INTERVAL).await;
        Box::pin(self.relay()).await
    }

    async fn relay(&self) -> Infallible {
        let mut signals = Signals::new(self.session());
        loop {
            let mut held = awaited_locks();
            // A callee that waits for its sibling would find the probes that it has passed on.
            held.retain(|view| self.names().all(|name| name != view.name()));
            let labels = BTreeSet::from_iter(probes_for(held).await.into_iter().map(|it| it.label));
            let mut relayed = Vec::new();
            let awaited = self.members().filter(|(_, options)| !options.kind.is_semaphore());
            for (entry, options) in awaited.take(MAX_CONCURRENT_REQUESTS) {
                relayed.extend(labels.iter().map(|label| Signal {
                    lock: entry.name.clone(),
                    kind: options.kind,
                    label: label.clone(),
                }));
            }
            signals.replace(relayed).await;
            signals.keep_until(Instant::now() + PROBE_INTERVAL).await;
        }
    }
}

/// A waiter for a semaphore can be served by any of its holders, so it proves no cycle.
fn awaited_locks() -> Vec<GuardView> {
    let callers = Frames::current();
    callers
        .awaited_locks()
        .filter(|view| !view.kind.is_semaphore())
        .cloned()
        .collect()
}

async fn probes_for(held: Vec<GuardView>) -> Vec<Probe> {
    let listings: Vec<_> = held.iter().map(|view| probes_behind(view).boxed()).collect();
    stream::iter(listings).buffered(MAX_CONCURRENT_REQUESTS).concat().await
}

/// After an error, the wait itself reports or outlasts the outage.
async fn probes_behind(view: &GuardView) -> Vec<Probe> {
    let Some((holder, _)) = view.holder() else {
        return Vec::new();
    };
    let ticket = view.ticket();
    let mut locks = holder.session.backend.inspect_named(&holder.name).await.unwrap_or_default();
    // On ZooKeeper, each kind of lock has its own queue.
    locks.retain(|lock| lock.holders.iter().any(|it| *it.ticket == *ticket.request.ticket));
    let labels = locks
        .into_iter()
        .flat_map(|lock| lock.waiters)
        .filter_map(|waiter| waiter.label);
    let probe = |label: String| Probe {
        label: label.into(),
        held: holder.name.clone(),
    };
    labels.filter(|label| label.starts_with(LABEL_PREFIX)).map(probe).collect()
}
