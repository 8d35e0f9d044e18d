//! Names what a call holds and waits for, as the nodes of the wait-for graph.
//!
//! Outside a holder, a waiter waits for the whole lock. Inside, it waits only for the siblings below its
//! caller, so each set of [`Blockers`] is a resource of its own.

use std::iter;

use super::strategy::Acquire;
use super::table::LockEntry;
use crate::engine::reentry::holder::Holder;
use crate::engine::reentry::record::{Blockers, GuardId};
use crate::protocol::signal::Resource;

impl Acquire<'_> {
    /// Returns what this acquire has to wait for, or `None` if it can re-enter or would fail.
    pub fn awaited_resource(&self, entry: &LockEntry) -> Option<Resource> {
        let Some(found) = self.find(entry).ok()? else {
            return Some(Resource::lock(&entry.name));
        };
        let blockers = found.holder.inspect(|record| record.blockers_of(self.entrant(&found)))?;
        Some(blockers_in(&found.holder, blockers))
    }
}

/// Returns the lock of `guard`, and each set of blockers that it belongs to.
pub fn held_resources(holder: &Holder, guard: GuardId) -> impl Iterator<Item = Resource> {
    let sets = holder.inspect(|record| record.blockers_including(guard));
    iter::once(Resource::lock(&holder.name))
        .chain(sets.into_iter().map(|blockers| blockers_in(holder, blockers)))
}

/// An owner can have a holder in each of several clients, so the ticket is part of the identity.
fn blockers_in(holder: &Holder, blockers: Blockers) -> Resource {
    Resource::blockers(&holder.name, (&holder.ticket().request.ticket, blockers))
}
