//! Polling mode, for servers on which a script cannot publish to a client's channel.
//!
//! The lock script then hands locks off without a message, and waiters repeat their requests to
//! find out. The stored format is the same in both modes.
//!
//! The URL option `polling` chooses the mode. Without it, the first ping detects it.
//!
//! Without messages and subscribers, recovery is slower:
//!
//! * A crashed waiter is not skipped, but counts as unresponsive.
//! * A holder notices a forced release at its next renewal.
//! * After a restart from an old snapshot, the holds of finished jobs stay until they expire, and a
//!   fair queue can lose its order.

use std::sync::{Arc, OnceLock};

use super::scripts::{self, Script};
use crate::error::ConnectError;
use crate::url::{Topology, Url};

/// Whether a client polls. It is decided once, by the URL or while connecting.
#[derive(Clone, Default)]
pub struct Polling {
    decision: Arc<OnceLock<bool>>,
    /// Whether a client that does not poll publishes on shard channels.
    is_cluster: bool,
}

impl Polling {
    pub fn from_url(url: &mut Url, topology: Topology) -> Result<Self, ConnectError> {
        let polling = Self {
            decision: Arc::default(),
            is_cluster: topology == Topology::Cluster,
        };
        if let Some(is_enabled) = url.take_bool("polling")? {
            polling.decide(is_enabled);
        }
        Ok(polling)
    }

    pub fn decide(&self, is_enabled: bool) {
        let _ = self.decision.set(is_enabled);
    }

    pub fn is_decided(&self) -> bool {
        self.decision.get().is_some()
    }

    pub fn is_enabled(&self) -> bool {
        self.decision.get() == Some(&true)
    }

    /// Returns the variant of `script` for this mode and topology.
    pub fn select<'a>(&self, script: &'a Script) -> &'a Script {
        if !std::ptr::eq(script, &scripts::LOCK) {
            script
        } else if self.is_enabled() {
            &scripts::POLLING_LOCK
        } else if self.is_cluster {
            &scripts::CLUSTER_LOCK
        } else {
            script
        }
    }
}
