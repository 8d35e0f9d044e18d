//! Raising the fencing token of a holding, and of the multi-locks that it is part of.
//!
//! All names of a multi-lock have one token. A nested multi-lock may raise a name that it re-enters,
//! and the outer guard's token must then rise too, or its writes would be rejected. If that guard
//! is a multi-lock, the same goes for its other names.

use std::collections::HashSet;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use super::Holding;
use crate::engine::reentry::record::GuardId;

/// The common token of one multi-lock guard. The backend has raised each of its names to it.
pub struct TokenGroup {
    token: AtomicI64,
    /// Empty while the guard cannot be re-entered.
    members: Vec<(Weak<Holding>, GuardId)>,
}

/// The holdings and multi-locks that must rise to `token` together.
pub struct TokenRaise {
    token: i64,
    holdings: Vec<Arc<Holding>>,
    groups: Vec<Arc<TokenGroup>>,
}

impl Holding {
    /// Returns the current token, if `guard` is valid. A lost guard must not get a later one.
    pub fn token_of(&self, guard: GuardId) -> Option<i64> {
        let state = self.state();
        state.record.contains(guard).then_some(state.token)
    }
}

impl TokenGroup {
    pub fn new<'a>(
        token: i64,
        members: impl Iterator<Item = (&'a Arc<Holding>, GuardId)> + Clone,
    ) -> Arc<Self> {
        let weak = |(holding, guard)| (Arc::downgrade(holding), guard);
        let group = Arc::new(Self {
            token: AtomicI64::new(token),
            members: members.clone().map(weak).collect(),
        });
        for (holding, _) in members {
            let groups = &mut holding.state().token_groups;
            // Sweeping only when full costs amortized O(1).
            if groups.len() == groups.capacity() {
                groups.retain(|group| group.strong_count() > 0);
                groups.reserve(groups.len());
            }
            groups.push(Arc::downgrade(&group));
        }
        group
    }

    pub fn token(&self) -> i64 {
        self.token.load(Relaxed)
    }

    /// Returns the holdings of all names, unless the guard is lost or released.
    fn holdings(&self) -> Option<Vec<Arc<Holding>>> {
        let valid = |(holding, guard): &(Weak<Holding>, GuardId)| {
            holding
                .upgrade()
                .filter(|holding| holding.is_held_by(*guard))
        };
        self.members.iter().map(valid).collect()
    }
}

impl TokenRaise {
    /// Collects what is below `token` among `start`, and all that multi-locks connect to it.
    pub fn new(token: i64, mut start: Vec<Arc<Holding>>) -> Self {
        let mut raise = Self {
            token,
            holdings: Vec::new(),
            groups: Vec::new(),
        };
        let (mut seen_holdings, mut seen_groups) = (HashSet::new(), HashSet::new());
        while let Some(holding) = start.pop() {
            let state = holding.state();
            if state.token >= token || !seen_holdings.insert(Arc::as_ptr(&holding)) {
                continue;
            }
            let groups: Vec<_> = state.token_groups.iter().flat_map(Weak::upgrade).collect();
            drop(state);
            for group in groups {
                if seen_groups.insert(Arc::as_ptr(&group)) {
                    start.extend(group.holdings().into_iter().flatten());
                    raise.groups.push(group);
                }
            }
            raise.holdings.push(holding);
        }
        raise
    }

    pub fn holdings(&self) -> &[Arc<Holding>] {
        &self.holdings
    }

    /// Makes the guards report the new token. The backend must have raised every held name.
    pub fn commit(self) {
        for holding in &self.holdings {
            let mut state = holding.state();
            if state.is_held() {
                state.token = state.token.max(self.token);
            }
        }
        for group in self.groups.iter().filter(|it| it.holdings().is_some()) {
            group.token.fetch_max(self.token, Relaxed);
        }
    }
}
