//! Access to the keys of receipts, and their removal.

use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::keys::Keys;
use super::router::Router;
use super::scripts::{DISCARD, ScriptCall};
use crate::protocol::{BackendError, Cause, Request, Result, Strings};
use crate::runtime::join_all;

/// Whether the ACL lets this client use receipts.
///
/// Rules that list each kind of key may not cover them, and the server then rejects the whole call.
/// So a `finish` shares no call with other requests until the server has accepted one, and after a
/// denial the engine sends no more.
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

/// Deletes receipts in one call if the server allows it, and otherwise in a call each.
pub async fn discard(router: &Router, keys: &Keys, requests: &[Request]) {
    if router.allows_multi_key_calls() {
        match router.eval_boxed(&mut discard_call(keys, requests)).await {
            // One denied key, or a sharding proxy, fails the whole call.
            Err(BackendError::Permanent(_)) => {}
            Ok(_) | Err(BackendError::Transient(_)) => return,
        }
    }
    let mut calls =
        Vec::from_iter(requests.iter().map(|it| discard_call(keys, slice::from_ref(it))));
    join_all(calls.iter_mut().map(|call| router.eval_boxed(call))).await;
}

fn discard_call(keys: &Keys, requests: &[Request]) -> ScriptCall {
    let mut call = ScriptCall::start(&DISCARD, requests.len(), Strings::default());
    for request in requests {
        call.command.push_with(|key| keys.write_receipt(request, key));
    }
    for request in requests {
        call.command.push_integer(request.number());
    }
    call
}
