//! What a cache's load is waiting for. The cache uses it to break cycles that involve loads.

use std::sync::{Arc, Mutex, Weak};

use smallvec::SmallVec;

use crate::sync::MutexExt;

/// A running load. It is part of the call stack, so callees record their waits here.
pub struct Load {
    /// Identifies the cache.
    pub cache: usize,
    /// The names of the values' locks, sorted.
    pub names: SmallVec<[Arc<str>; 1]>,
    waits: Mutex<Vec<Weak<Awaited>>>,
}

/// A wait within one or more loads, which lasts until this is dropped.
pub enum Awaited {
    Lock(String),
    OtherLoad,
}

impl Load {
    pub fn new(cache: usize, names: SmallVec<[Arc<str>; 1]>) -> Arc<Self> {
        Arc::new(Self {
            cache,
            names,
            waits: Mutex::default(),
        })
    }

    /// Returns whether the load waits for any lock or other load.
    pub fn is_waiting(&self) -> bool {
        let waits = self.waits.lock_unpoisoned();
        waits.iter().any(|wait| wait.strong_count() > 0)
    }

    /// Returns whether the load waits for a lock whose name satisfies `predicate`.
    pub fn awaits_lock(&self, predicate: impl Fn(&str) -> bool) -> bool {
        let waits = self.waits.lock_unpoisoned().clone();
        let mut waits = waits.iter().filter_map(Weak::upgrade);
        waits.any(|wait| matches!(&*wait, Awaited::Lock(name) if predicate(name)))
    }

    /// Returns a lock that the load is waiting for.
    pub fn awaited_lock(&self) -> Option<String> {
        let waits = self.waits.lock_unpoisoned();
        let mut waits = waits.iter().filter_map(Weak::upgrade);
        waits.find_map(|wait| match &*wait {
            Awaited::Lock(name) => Some(name.clone()),
            Awaited::OtherLoad => None,
        })
    }

    pub(super) fn add_wait(&self, wait: &Arc<Awaited>) {
        let mut waits = self.waits.lock_unpoisoned();
        if waits.len() == waits.capacity() {
            waits.retain(|wait| wait.strong_count() > 0);
        }
        waits.push(Arc::downgrade(wait));
    }
}
