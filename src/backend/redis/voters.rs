//! Gives each Redlock server one vote, however many addresses lead to it.

use std::collections::HashMap;
use std::sync::Mutex;

use crate::protocol::{BackendError, Result};
use crate::sync::MutexExt;

/// What each address of a client led to when it last connected.
///
/// An entry outlasts its connection, because the votes that were cast through it still count.
#[derive(Default)]
pub struct Voters(Mutex<HashMap<String, Identity>>);

#[derive(PartialEq)]
enum Identity {
    Voter { run_id: String },
    Duplicate,
}

impl Voters {
    /// Records the `run_id` of a new connection. Fails if that server votes under another address.
    pub fn register(&self, address: &str, run_id: &str) -> Result<()> {
        let mut identities = self.0.lock_unpoisoned();
        let previous = identities.insert(address.to_owned(), Identity::Duplicate);
        let voter = Identity::Voter {
            run_id: run_id.to_owned(),
        };
        let Some((other, _)) = identities.iter().find(|(_, known)| **known == voter) else {
            identities.insert(address.to_owned(), voter);
            return Ok(());
        };
        let message = format!(
            "this is the same server as {other}, and gets no second vote \
             (list each Redlock server once)"
        );
        if previous != Some(Identity::Duplicate) {
            tracing::warn!("{address}: {message}");
        }
        Err(BackendError::permanent(message))
    }
}
