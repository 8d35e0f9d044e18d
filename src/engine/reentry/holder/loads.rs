//! Taking the read lock away from a cache's load that keeps a writer waiting.
//!
//! The application did not ask for that lock, so it cannot be expected to give it a `max_hold`. The
//! watchdog enforces the limit, because the load may hang, block its thread or no longer be polled.

use std::sync::Arc;
use std::time::Duration;

use super::{Holder, State};
use crate::engine::cache::timing::LOAD_CHECK_INTERVAL;
use crate::engine::reentry::record::GuardId;
use crate::telemetry;

/// The loads that use a holder.
#[derive(Clone, Copy)]
pub(super) enum Loads {
    None,
    /// They may block a writer for `limit`.
    Running {
        limit: Duration,
    },
    Evicted,
}

impl Holder {
    /// Marks `guard` as the read lock of a load that may block a writer for `limit`.
    pub fn begin_load(self: &Arc<Self>, guard: GuardId, limit: Duration) {
        let mut state = self.state();
        state.record.mark_load(guard);
        let limit = match state.loads {
            Loads::Running { limit: other } => limit.max(other),
            Loads::None | Loads::Evicted => limit,
        };
        state.loads = Loads::Running { limit };
        self.schedule_load_check(&mut state);
    }

    /// Returns whether the loads have lost their guards to a writer.
    pub fn has_evicted_loads(&self) -> bool {
        matches!(self.state().loads, Loads::Evicted)
    }

    pub(super) fn evict_overdue_loads(self: &Arc<Self>) {
        let Loads::Running { limit } = self.state().loads else {
            return;
        };
        let is_evicted = self.update(|state| {
            let is_evicted = state.ticket.wanted_for() >= Some(limit) && state.record.evict_loads();
            if is_evicted {
                state.loads = Loads::Evicted;
            }
            self.schedule_load_check(state);
            is_evicted
        });
        if is_evicted {
            telemetry::load_gave_way(&self.name, limit);
        }
    }

    fn schedule_load_check(self: &Arc<Self>, state: &mut State) {
        if state.record.has_loads() {
            self.advance_by(state, state.ticket.now() + LOAD_CHECK_INTERVAL);
        }
    }
}
