//! The data behind the caches. A row's value is its version, which shows whether a read is stale.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

#[derive(Default)]
pub struct Rows {
    rows: Mutex<BTreeMap<usize, Row>>,
    loads: AtomicUsize,
    stale_reads: AtomicUsize,
}

#[derive(Default)]
struct Row {
    committed: u64,
    /// The version that every lookup must see if it starts now.
    visible: u64,
}

impl Rows {
    pub fn loads(&self) -> usize {
        self.loads.load(Relaxed)
    }

    pub fn stale_reads(&self) -> usize {
        self.stale_reads.load(Relaxed)
    }

    pub(super) fn load(&self, key: usize) -> u64 {
        self.loads.fetch_add(1, Relaxed);
        self.with(key, |row| row.committed)
    }

    /// Returns the new version.
    pub(super) fn commit(&self, key: usize) -> u64 {
        self.with(key, |row| {
            row.committed += 1;
            row.committed
        })
    }

    pub(super) fn make_visible(&self, key: usize, version: u64) {
        self.with(key, |row| row.visible = row.visible.max(version));
    }

    /// Returns the check for the result of a lookup that starts now.
    pub(super) fn begin_lookup(&self, key: usize) -> impl FnOnce(u64) {
        let visible = self.with(key, |row| row.visible);
        move |version| _ = self.stale_reads.fetch_add((version < visible).into(), Relaxed)
    }

    fn with<T>(&self, key: usize, access: impl FnOnce(&mut Row) -> T) -> T {
        access(self.rows.lock().unwrap().entry(key).or_default())
    }
}
