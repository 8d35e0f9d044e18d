//! Lets the page tell owners apart. It sees only their prefixes, which can be equal.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use crate::analysis::Report;

/// An ID is a hash with a key that never leaves this process. An owner is a credential, and a plain
/// hash would reveal one such as `request-1001` to anyone who tries candidates.
#[derive(Default)]
pub struct OwnerIds(RandomState);

impl OwnerIds {
    /// Returns the ID of the owner of each ticket that has one.
    pub fn by_ticket<'a>(&self, reports: &[&'a Report]) -> BTreeMap<&'a str, String> {
        let tickets = reports.iter().flat_map(|it| it.lock.holders.iter().chain(&it.lock.waiters));
        let id = |owner| format!("{:016x}", self.0.hash_one(owner));
        tickets
            .filter_map(|it| Some((it.ticket.as_str(), id(it.owner.as_ref()?))))
            .collect()
    }
}
