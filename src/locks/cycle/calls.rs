//! Reports the calls that wait for each other's locks.
//!
//! A call that has waited for [`MIN_CYCLE_TIME`] posts a probe for each awaited [`Resource`] that its
//! callers hold. It then searches the graph, from the resource that it waits for to one of those. The
//! wait that closes a cycle posts last and so finds it at once, and the others at their next search.
//!
//! A search reads the probes one after another, and still proves that their waits overlapped: each
//! had lasted for [`MIN_CYCLE_TIME`] when it was read, and a search takes less than that.
//!
//! # The format of a probe
//!
//! A probe is a read hold that no task uses. Its lock name says what the call holds, and its label
//! what it waits for. The call requests the hold again before its lease ends, and releases it when
//! the wait ends. Like a signal, it is left out by `inspect`.
//!
//! Both texts are `lockwright:probe:<hash><part>`. `<hash>` is the FNV-1a hash of a lock's name in
//! 16 hexadecimal digits, and `<part>` has 6:
//!
//! | `<part>` | Stands for |
//! |---|---|
//! | 0 | The lock |
//! | 1 | Reserved |
//! | Any other | The guards in one holder that block a sibling. Only that holder's client chooses the number |

use std::collections::{BTreeMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::awaited_locks;
use crate::engine::cache_timing::{MIN_CYCLE_TIME, PROBE_INTERVAL};
use crate::engine::{Acquire, LockEntry, MAX_CONCURRENT_REQUESTS, PostedProbes, held_resources};
use crate::locks::lock::Lock;
use crate::protocol::signal::{CallProbe, Resource};
use crate::runtime::join_all;
use crate::telemetry::WARNING_INTERVAL;

/// The most listings that the searches of one acquire send in a [`WARNING_INTERVAL`], unless it has
/// posted a new probe since. `ls` finds longer cycles.
const MAX_LISTINGS: usize = 64;

/// A search can share a listing that was sent a [`PROBE_INTERVAL`] before it.
const MAX_SEARCH_TIME: Duration = MIN_CYCLE_TIME.saturating_sub(PROBE_INTERVAL);

/// The wait of an acquire for one of its names.
struct Wait<'a> {
    entry: &'a LockEntry,
    awaited: Resource,
    /// What the callers hold and others wait for, with the name of its lock. Never empty.
    held: BTreeMap<Resource, Arc<str>>,
}

impl Lock {
    /// Logs a warning for as long as this acquire, which has waited for a [`PROBE_INTERVAL`], is in a cycle.
    pub(super) async fn report_cycles_of_calls(&self) -> Infallible {
        sleep(MIN_CYCLE_TIME - PROBE_INTERVAL).await;
        let mut posted = PostedProbes::new(self.table());
        let mut next_search = Instant::now();
        loop {
            let probes = self.waits().iter().flat_map(Wait::probes).collect();
            if posted.update(probes).await {
                next_search = Instant::now();
            }
            // The search then shares no listing from before the probes were posted.
            sleep(PROBE_INTERVAL).await;
            if next_search <= Instant::now() {
                let _ = timeout(MAX_SEARCH_TIME, log_cycles(self.waits())).await;
                next_search = Instant::now() + WARNING_INTERVAL;
            }
        }
    }

    fn waits(&self) -> Vec<Wait<'_>> {
        let mut held = BTreeMap::new();
        for view in awaited_locks() {
            // The same name in another client may be a lock of another backend.
            let holder = view.holder().filter(|(it, _)| Arc::ptr_eq(&it.session, self.session()));
            if let Some((holder, guard)) = holder {
                held.extend(held_resources(holder, guard).map(|it| (it, holder.name.clone())));
            }
        }
        // A multi-lock would otherwise post the product of its names and its callers' locks.
        let max_waits = MAX_CONCURRENT_REQUESTS.checked_div(held.len()).map_or(0, |it| it.max(1));
        let waits = self.awaited_members().filter_map(|(entry, options)| {
            let awaited = Acquire::new(options).awaited_resource(entry)?;
            // Whatever waits for the caller's hold also waits for the sibling that has entered it.
            let mut held = held.clone();
            held.retain(|_, name| *name != entry.name);
            (!held.is_empty()).then_some(Wait {
                entry,
                awaited,
                held,
            })
        });
        waits.take(max_waits).collect()
    }
}

async fn log_cycles(waits: Vec<Wait<'_>>) {
    for wait in &waits {
        if let Some(held) = wait.search(MAX_LISTINGS / waits.len()).await {
            wait.entry.deadlocks().found_cycle(&wait.entry.name, held);
        }
    }
}

impl Wait<'_> {
    fn probes(&self) -> impl Iterator<Item = CallProbe> {
        let awaited = self.awaited;
        self.held.keys().map(move |&held| CallProbe { held, awaited })
    }

    /// Searches breadth first. Returns the lock of a caller that the awaited resource's holders wait
    /// for, directly or through others.
    async fn search(&self, max_listings: usize) -> Option<&str> {
        let session = self.entry.session();
        let (mut frontier, mut listed) = (vec![self.awaited], HashSet::from([self.awaited]));
        while !frontier.is_empty() {
            let listings = frontier.drain(..).map(|held| {
                session.list_probes(&held.to_string().into(), PROBE_INTERVAL).held_labels()
            });
            let labels = join_all(listings).await.concat();
            for awaited in labels.iter().filter_map(|label| Resource::parse(label)) {
                if let Some(name) = self.held.get(&awaited) {
                    return Some(name);
                }
                if listed.len() < max_listings && listed.insert(awaited) {
                    frontier.push(awaited);
                }
            }
        }
        None
    }
}
