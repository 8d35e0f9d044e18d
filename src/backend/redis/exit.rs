//! The connections for the releases of a client whose runtime has shut down.
//!
//! The process waits for them for only a second, so every round trip counts. They go straight to
//! the primaries that the client knew, with no subscription and no handshake. If a script is missing
//! or a primary has changed, the usual recovery follows, except that no Sentinel is asked.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::url::Address;

/// What the client knew about its servers.
#[derive(Clone, Default)]
pub struct Exit {
    /// On a cluster, the primary of each slot range, keyed by the range's last slot.
    pub slots: Arc<BTreeMap<u16, Address>>,
}
