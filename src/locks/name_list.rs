//! Creates a lock from a list of names, without reading more of the list than can be valid.

use std::sync::Arc;

use super::lock::Lock;
use super::multi::Members;
use super::validate::{self, MAX_NAMES};
use crate::engine::{LockTable, bound_name};
use crate::protocol::Kind;

impl Lock {
    /// Returns a lock on all distinct `names`.
    pub(crate) fn on_all(
        table: &Arc<LockTable>,
        kind: Kind,
        names: impl Iterator<Item = String>,
    ) -> Self {
        let (mut names, mut distinct) = (names.map(bound_name).peekable(), Vec::new());
        while names.peek().is_some() {
            distinct.extend(names.by_ref().take(MAX_NAMES + 1));
            distinct.sort();
            distinct.dedup();
            if distinct.len() > MAX_NAMES {
                return Self::with_too_many_names(table, &distinct[0]);
            }
        }
        Self::new(
            kind,
            Vec::from_iter(distinct.into_iter().map(|name| table.entry(name))),
        )
    }

    /// Returns an exclusive lock on any one of `names`.
    pub(crate) fn on_any(table: &Arc<LockTable>, names: impl Iterator<Item = String>) -> Self {
        let names: Vec<_> = names.map(bound_name).take(MAX_NAMES + 1).collect();
        if names.len() > MAX_NAMES {
            return Self::with_too_many_names(table, &names[0]);
        }
        Self::any(names.into_iter().map(|name| table.entry(name)).collect())
    }

    /// Returns a lock that refuses every acquire.
    pub(super) fn with_too_many_names(table: &Arc<LockTable>, first: &str) -> Self {
        let mut lock = Self::new(Kind::Exclusive, [table.entry(format!("{first}, …"))]);
        lock.members = Some(Arc::new(Members {
            options: vec![lock.options.clone()],
            conflict: Some(validate::too_many_names()),
        }));
        lock
    }
}
