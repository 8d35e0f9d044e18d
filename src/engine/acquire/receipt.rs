//! A client has one receipt for each lock, so only one of its writes can rely on it at a time.

use std::sync::Arc;

use super::table::LockEntry;
use crate::sync::atomic::Ordering::SeqCst;

/// Keeps the client's later writes from replacing a lock's receipt, until it is dropped.
pub struct ReceiptClaim(Arc<LockEntry>);

impl LockEntry {
    /// Returns `None` if an earlier write still waits for its outcome.
    pub fn claim_receipt(self: &Arc<Self>) -> Option<ReceiptClaim> {
        let was_claimed = self.is_receipt_claimed.swap(true, SeqCst);
        (!was_claimed).then(|| ReceiptClaim(self.clone()))
    }
}

impl Drop for ReceiptClaim {
    fn drop(&mut self) {
        self.0.is_receipt_claimed.store(false, SeqCst);
    }
}
