//! Detects the cycles among waits within locks, in one process or across several.
//!
//! No timer can tell a cycle from slow work, and the queues do not show one: a task in a local queue
//! has no ticket, and a ticket that was handed on names its first task. So each wait reads its own call
//! path, and tells the others about it with *probes*: labelled tickets that no task holds or waits with.
//!
//! | | [A lookup's probe](lookups) | [A call's probe](calls) |
//! |---|---|---|
//! | Says | A lookup waits for this key, and for this lock's holder | A call holds this lock, and waits for that one |
//! | Is | A waiter in the queue of a lock | A read hold on a name beside the held lock |
//! | Is followed by | Each blocked holder, which passes it on | The waiter, which reads the others' probes |
//! | A cycle | Makes one lookup give way | Is logged, and shown by `ls`. Nothing fails |
//!
//! A lookup's probe is edge chasing (Chandy, Misra and Haas, 1983). If its label comes back to a lock of
//! the lookup's caller, the cycle is real. Clients of every version have to agree on that exchange.
//!
//! A call's probe is one edge of the wait-for graph. It stays out of the queues, where it would count
//! in the positions of a fair lock, and where a blocked holder would take it for a lookup's and pass it on,
//! even behind a sibling. As it is never passed on, a wait sends as many requests at the end of a
//! long chain as at its start.
//!
//! Both kinds cost nothing until a wait is within a lock that something else waits for.
//!
//! # What is missed
//!
//! Some waits take no part: those under a bare guard, on behalf of a caller in another process, for a
//! semaphore or for any one of several locks, and in a client without contention events.
//! A lookup's probe also ends at the read lock of a load, so a cycle through that lasts until
//! the load's limit or the lookup's deadline.
//!
//! A multi-lock within many awaited locks reports only its first waits, which can hide a cycle too.
//!
//! Bare guards cannot be followed by their task, because a guard can move. Nor can a local waiter be
//! given a ticket for `ls` to see, because that would reorder the waiters.

mod calls;
mod lookups;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::time::sleep;

pub use lookups::detect;

use super::lock::Lock;
use crate::engine::cache_timing::PROBE_INTERVAL;
use crate::engine::{Acquire, CallStack, GuardView, LockEntry, LockOptions};
use crate::protocol::Feature;

impl Lock {
    /// Takes part in the detection of cycles, for as long as an acquire of this lock waits within another.
    pub(super) async fn watch_for_cycles(&self) -> Infallible {
        let takes_part = CallStack::current().has_reentrant_caller()
            && self.session().capabilities().supports(Feature::ContentionEvents)
            && !self.options.tags.is_for_cache
            && !self.has_choice();
        if !takes_part {
            return pending().await;
        }
        // Most waits end before this, and then allocate nothing.
        sleep(PROBE_INTERVAL).await;
        tokio::select! {
            biased;
            never = self.relay_lookup_probes().boxed() => never,
            never = self.report_cycles_of_calls().boxed() => never,
        }
    }

    /// Leaves out the names that a multi-lock has not reached, which a probe would acquire.
    fn awaited_members(&self) -> impl Iterator<Item = (&Arc<LockEntry>, &LockOptions)> {
        let is_single = self.names().nth(1).is_none();
        self.members().filter(move |(entry, options)| {
            !options.kind.is_semaphore()
                && (is_single || entry.is_queued() || Acquire::new(options).is_reentry(entry))
        })
    }
}

/// A waiter for a semaphore can be served by any of its holders, so it proves no cycle.
fn awaited_locks() -> Vec<GuardView> {
    let callers = CallStack::current();
    callers
        .awaited_locks()
        .filter(|view| !view.kind.is_semaphore())
        .cloned()
        .collect()
}
