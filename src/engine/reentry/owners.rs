//! The owners that hold or wait for one lock in this client.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::{Instant, sleep_until};

use super::guard_part::Level;
use crate::engine::lease::hold_view::HoldView;
use crate::engine::lease::waiters::RECHECK_INTERVAL;
use crate::engine::session::Session;
use crate::owner::Owner;
use crate::protocol::Kind;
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
    levels: Mutex<Vec<Weak<Level>>>,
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
            slots.retain(|_, slot| Arc::strong_count(slot) > 1 || slot.has_levels());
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
        let _counted = session.owner_lookups.clone();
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
            let locks = session.backend.inspect(name).await.unwrap_or_default();
            *interval_start = None;
            let holders = locks
                .iter()
                .filter(|lock| lock.name == name)
                .flat_map(|lock| &lock.holders);
            let slots = self.slots.lock_unpoisoned();
            for holder in holders {
                if let Some(slot) = holder.owner.as_ref().and_then(|owner| slots.get(owner))
                    && (holder.client != session.config.client_id || slot.has_levels())
                {
                    slot.acquired.notify_waiters();
                }
            }
        }
    }
}

fn lookup_interval(session: &Session) -> Duration {
    let names = Arc::strong_count(&session.owner_lookups) as u32;
    RECHECK_INTERVAL.max(LOOKUP_INTERVAL_PER_NAME * names)
}

impl OwnerSlot {
    /// Returns a level that is still held and satisfies `predicate`.
    pub fn find(&self, predicate: impl Fn(&Level) -> bool) -> Option<Arc<Level>> {
        self.levels
            .lock_unpoisoned()
            .iter()
            .filter_map(Weak::upgrade)
            .find(|level| predicate(level) && level.view.is_held())
    }

    pub fn held_views(&self) -> Vec<HoldView> {
        self.levels
            .lock_unpoisoned()
            .iter()
            .filter_map(|level| Some(level.upgrade()?.view.clone()))
            .filter(HoldView::is_held)
            .collect()
    }

    pub fn register(&self, level: &Arc<Level>) {
        let mut levels = self.levels.lock_unpoisoned();
        if level.kind != Kind::Read {
            // A write under a higher token must not fence out the owner's earlier guards.
            let token = level.view.current_token();
            for earlier in levels.iter().filter_map(Weak::upgrade) {
                if earlier.view.is_held() && earlier.view.current_token() < token {
                    earlier.view.ticket.disable_handoff();
                    earlier.view.ticket.promote_token(token);
                }
            }
        }
        let level = Arc::downgrade(level);
        levels.retain(|known| known.strong_count() > 0);
        if !levels.iter().any(|known| known.ptr_eq(&level)) {
            levels.push(level);
            self.acquired.notify_waiters();
        }
    }

    fn has_levels(&self) -> bool {
        self.levels
            .lock_unpoisoned()
            .iter()
            .any(|level| level.strong_count() > 0)
    }
}
