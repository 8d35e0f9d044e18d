//! Bounds the server memory that a client's receipts take.
//!
//! A receipt is spent once its `Finish` has a reply, but would stay for a lease. With many names, or
//! many clients on the same names, those would take more memory than the locks. So the client discards
//! them in batches. No caller waits for that, and a receipt that it misses expires.

use std::mem::take;
use std::sync::Mutex;

use super::Session;
use crate::protocol::Request;
use crate::sync::MutexExt;

/// A client that writes under fewer names than this never discards a receipt.
const BATCH_SIZE: usize = 64;

/// The latest finished request for each lock.
#[derive(Default)]
pub(super) struct SpentReceipts(Mutex<Vec<Request>>);

impl SpentReceipts {
    /// Returns the batch if this request completes it.
    fn add(&self, request: &Request) -> Option<Vec<Request>> {
        let mut spent = self.0.lock_unpoisoned();
        match spent.iter_mut().find(|known| known.lock == request.lock) {
            Some(replaced) => replaced.clone_from(request),
            None => spent.push(request.clone()),
        }
        (spent.len() == BATCH_SIZE).then(|| take(&mut *spent))
    }
}

impl Session {
    /// Records that the request's `Finish` has succeeded, so that its receipt is no longer needed.
    pub(in crate::engine) fn on_receipt_spent(&self, request: &Request) {
        if let Some(batch) = self.spent_receipts.add(request) {
            let backend = self.backend.clone();
            self.tasks.spawn(async move { backend.discard_receipts(&batch).await });
        }
    }
}
