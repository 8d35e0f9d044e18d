//! Counts the branches that matter, by the events that they log.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use tokio::time::Instant;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::set_default;
use tracing::{Dispatch, Event, Metadata, Subscriber};

/// The branches that the generated programs have to reach.
const BRANCHES: [&str; 19] = [
    "reusing a lapsed entry",
    "a load continues under new read locks",
    "sharing an absence",
    "a refresh has loaded a value",
    "a shared load was of no use",
    "a follower starts a second load",
    "a cache's load has kept a writer waiting",
    "the write waits for it outside the queue",
    "revoking the read locks of a cache",
    "a cache lookup fails",
    "queueing for a batch of write locks",
    "a multi-lock gives up its permits",
    "a cached value is revalidated after a disconnect",
    "repeating an invalidation",
    "a release backs off",
    "a renewal confirms a hold",
    "a receipt confirms a hold",
    "allows for uneven delay",
    "a waiter backs off",
];

/// A part of the warning for a cycle of calls.
const CYCLE_WARNING: &str = "nest locks in one order";

pub struct Coverage {
    branches: Vec<Branch>,
    cycle_warnings: AtomicU64,
    last_cycle_warning: Mutex<Option<Instant>>,
}

struct Branch {
    /// A part of its message.
    text: &'static str,
    count: AtomicU64,
}

impl Default for Coverage {
    fn default() -> Self {
        Self::of(&BRANCHES)
    }
}

impl Coverage {
    pub fn of(branches: &[&'static str]) -> Self {
        let branch = |&text| Branch {
            text,
            count: AtomicU64::new(0),
        };
        Self {
            branches: branches.iter().map(branch).collect(),
            cycle_warnings: AtomicU64::new(0),
            last_cycle_warning: Mutex::default(),
        }
    }

    /// Counts the events of this thread, until the result is dropped.
    pub fn install(self: &Arc<Self>) -> impl Sized + use<> {
        // With only one subscriber, tracing lets the thread that first reaches an event disable it for all.
        (set_default(self.clone()), Dispatch::new(Self::default()))
    }

    pub fn cycle_warnings(&self) -> u64 {
        self.cycle_warnings.load(Relaxed)
    }

    pub fn last_cycle_warning(&self) -> Option<Instant> {
        *self.last_cycle_warning.lock().unwrap()
    }

    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.branches.iter().map(|it| (it.text, it.count.load(Relaxed)))
    }
}

impl Visit for &Coverage {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "message" {
            let message = format!("{value:?}");
            if let Some(branch) = self.branches.iter().find(|it| message.contains(it.text)) {
                branch.count.fetch_add(1, Relaxed);
            } else if message.contains(CYCLE_WARNING) {
                self.cycle_warnings.fetch_add(1, Relaxed);
                *self.last_cycle_warning.lock().unwrap() = Some(Instant::now());
            }
        }
    }
}

impl Subscriber for Coverage {
    fn enabled(&self, metadata: &Metadata) -> bool {
        metadata.is_event()
    }

    fn event(&self, event: &Event) {
        event.record(&mut &*self);
    }

    fn new_span(&self, _: &Attributes) -> Id {
        unreachable!("spans are disabled")
    }

    fn record(&self, _: &Id, _: &Record) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
