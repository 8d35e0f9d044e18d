//! Whether the ACL lets this client use the keys of receipts.
//!
//! Rules that list each kind of key may not cover them, and the server then rejects the whole call.
//! So a `finish` shares no call with other requests until the server has accepted one, and after a
//! denial the engine sends no more.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::protocol::{Cause, Result};

#[derive(Clone, Default)]
pub struct ReceiptAccess(Arc<Outcomes>);

#[derive(Default)]
struct Outcomes {
    was_accepted: AtomicBool,
    was_denied: AtomicBool,
}

impl ReceiptAccess {
    /// Records the result of a `finish` that had a call of its own.
    pub fn record<T>(&self, result: &Result<T>) {
        match result {
            Ok(_) => self.0.was_accepted.store(true, Relaxed),
            Err(error) if *error.cause() == Cause::Denied => self.0.was_denied.store(true, Relaxed),
            Err(_) => {}
        }
    }

    pub fn was_accepted(&self) -> bool {
        self.0.was_accepted.load(Relaxed)
    }

    pub fn was_denied(&self) -> bool {
        self.0.was_denied.load(Relaxed)
    }
}
