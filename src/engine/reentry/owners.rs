//! The owners that hold or wait for one lock in this client.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::{Instant, sleep_until};

use super::holder::Holder;
use super::record::Mode;
use crate::engine::session::Session;
use crate::engine::session::waiting::Gauge;
use crate::owner::Owner;
use crate::protocol::Kind;
use crate::protocol::timing::RECHECK_INTERVAL;
use crate::sync::MutexExt;

/// Limits the average rate of a client's lookups, which cannot be batched.
const LOOKUP_INTERVAL_PER_NAME: Duration = Duration::from_millis(30);

#[derive(Default)]
pub struct Owners {
    slots: Mutex<HashMap<Owner, Arc<OwnerSlot>>>,
    /// The waiter that has this mutex looks up the lock's holders for all, once per interval.
    interval_start: AsyncMutex<Option<Instant>>,
}

#[derive(Default)]
pub struct OwnerSlot {
    holders: Mutex<Vec<Weak<Holder>>>,
    /// Notified when the owner is seen to hold the lock, so that its waiters can re-enter.
    pub acquired: Notify,
    /// Serializes the owner's requests on backends that reject a second one.
    pub requesting: AsyncMutex<()>,
}

impl Owners {
    pub fn slot(&self, owner: &Owner) -> Arc<OwnerSlot> {
        let mut slots = self.slots.lock_unpoisoned();
        if let Some(slot) = slots.get(owner) {
            return slot.clone();
        }
        // Sweeping only when full, then leaving room for as many again, costs amortized O(1).
        if slots.len() == slots.capacity() {
            slots.retain(|owner, slot| Arc::strong_count(slot) > 1 || slot.holds(owner));
            let live = slots.len();
            slots.reserve(live);
        }
        slots.entry(owner.clone()).or_default().clone()
    }

    /// Wakes the waiters whose owner holds `name`, since the holder may be waiting for them.
    ///
    /// An acquire through another client sends no event, and on Redlock a slow server can make a
    /// re-entry queue. Every waiter runs this, but only one request is sent per interval.
    pub async fn watch_holders(&self, session: &Session, name: &str) -> Infallible {
        let mut interval_start = self.interval_start.lock().await;
        let _counted = Lookup::begin(&session.waiting.owner_lookups);
        loop {
            let started = *interval_start.get_or_insert_with(Instant::now);
            // The interval changes as other waiters come and go.
            while started.elapsed() < lookup_interval(session) {
                sleep_until(
                    (started + lookup_interval(session)).min(Instant::now() + RECHECK_INTERVAL),
                )
                .await;
            }
            // The waiters' own requests report any outage.
            let holders = session.backend.holders(name).await.unwrap_or_default();
            *interval_start = None;
            let slots = self.slots.lock_unpoisoned();
            for holder in holders {
                if let Some(owner) = &holder.owner
                    && let Some(slot) = slots.get(owner)
                    && (holder.client != session.config.client_id || slot.holds(owner))
                {
                    slot.acquired.notify_waiters();
                }
            }
        }
    }
}

/// Counts a name among those that are being looked up, until it is dropped.
struct Lookup<'a>(&'a Gauge);

impl<'a> Lookup<'a> {
    fn begin(lookups: &'a Gauge) -> Self {
        lookups.increment();
        Self(lookups)
    }
}

impl Drop for Lookup<'_> {
    fn drop(&mut self) {
        self.0.decrement();
    }
}

fn lookup_interval(session: &Session) -> Duration {
    let names = session.waiting.owner_lookups.get() as u32 + 1;
    RECHECK_INTERVAL.max(LOOKUP_INTERVAL_PER_NAME * names)
}

impl OwnerSlot {
    /// Returns the holder in which `owner` holds this kind of lock most strongly, and that mode.
    pub fn find(&self, owner: &Owner, kind: Kind) -> Option<(Arc<Holder>, Mode)> {
        let holders = self.holders.lock_unpoisoned();
        holders
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|holder| holder.is_same_lock(kind))
            .filter_map(|holder| holder.mode_of(owner).map(|mode| (holder, mode)))
            .max_by_key(|(_, mode)| *mode)
    }

    /// Returns whether `owner` holds the name in a holder that `kind` cannot re-enter.
    pub fn holds_other_kind(&self, owner: &Owner, kind: Kind) -> bool {
        let holders = self.holders.lock_unpoisoned();
        let mut holders = holders.iter().filter_map(Weak::upgrade);
        holders.any(|holder| !holder.is_same_lock(kind) && holder.mode_of(owner).is_some())
    }

    /// Records that the owner has entered `holder`, and wakes its waiters so that they follow.
    pub fn register(&self, holder: &Arc<Holder>) {
        let mut holders = self.holders.lock_unpoisoned();
        let holder = Arc::downgrade(holder);
        if !holders.iter().any(|known| known.ptr_eq(&holder)) {
            holders.retain(|known| known.strong_count() > 0);
            holders.push(holder);
        }
        drop(holders);
        self.acquired.notify_waiters();
    }

    fn holds(&self, owner: &Owner) -> bool {
        let holders = self.holders.lock_unpoisoned();
        let mut holders = holders.iter().filter_map(Weak::upgrade);
        holders.any(|holder| holder.mode_of(owner).is_some())
    }
}
