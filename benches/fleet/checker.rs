//! The data that the locks protect. It counts stale reads and overlaps, and does not use lockwright.

use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering::SeqCst};

/// A database row, whose value is its version.
#[derive(Default)]
pub struct Row {
    committed: AtomicU64,
    /// The latest version whose write has returned.
    acknowledged: AtomicU64,
}

impl Row {
    pub fn load(&self) -> u64 {
        self.committed.load(SeqCst)
    }

    /// Returns the new version.
    pub fn commit(&self) -> u64 {
        self.committed.fetch_add(1, SeqCst) + 1
    }

    pub fn acknowledge(&self, version: u64) {
        self.acknowledged.fetch_max(version, SeqCst);
    }
}

/// Something that admits one holder at a time, in the order of their tokens.
#[derive(Default)]
pub struct Resource {
    token: AtomicI64,
}

#[derive(Default)]
pub struct Checker {
    stale_reads: AtomicUsize,
    overlaps: AtomicUsize,
}

#[derive(Debug, Default, PartialEq)]
pub struct Findings {
    pub stale_reads: usize,
    pub overlaps: usize,
}

impl Checker {
    /// Runs `lookup`, which must see every write that has returned before it starts.
    pub async fn read<E>(
        &self,
        row: &Row,
        lookup: impl Future<Output = Result<u64, E>>,
    ) -> Result<(), E> {
        let oldest_allowed = row.acknowledged.load(SeqCst);
        if lookup.await? < oldest_allowed {
            self.stale_reads.fetch_add(1, SeqCst);
        }
        Ok(())
    }

    /// Runs `work`, whose token must be the highest from its start to its end.
    pub async fn occupy(&self, resource: &Resource, token: i64, work: impl Future<Output = ()>) {
        let previous = resource.token.fetch_max(token, SeqCst);
        work.await;
        if previous >= token || resource.token.load(SeqCst) != token {
            self.overlaps.fetch_add(1, SeqCst);
        }
    }

    /// Returns what was found since the last call.
    pub fn take(&self) -> Findings {
        Findings {
            stale_reads: self.stale_reads.swap(0, SeqCst),
            overlaps: self.overlaps.swap(0, SeqCst),
        }
    }
}
