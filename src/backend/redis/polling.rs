//! Polling mode, for servers on which a script cannot publish to a client's channel.
//!
//! The lock script then hands locks off without a message, and waiters repeat their requests to
//! find out. The stored format is the same in both modes.
//!
//! The URL option `polling` chooses the mode. Without it, the first ping [detects](detect) it.

use std::sync::{Arc, OnceLock};

use super::keys::Keys;
use super::router::Router;
use super::scripts::{self, Script, ScriptCall};
use crate::error::ConnectError;
use crate::protocol::Result;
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

    fn decide(&self, is_enabled: bool) {
        let _ = self.decision.set(is_enabled);
    }

    fn is_decided(&self) -> bool {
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

/// Enables polling if the server shards `PUBLISH`. `name` must be unused.
pub async fn detect(router: &Router, keys: &Keys, name: &str, polling: &Polling) -> Result<()> {
    if polling.is_decided() {
        return Ok(());
    }
    let (key, channel) = ([keys.lock(name)], keys.channel(name));
    let reply = router.eval_boxed(&ScriptCall::new(&scripts::PROBE, &key, &[&channel])).await?;
    polling.decide(reply.concat() == "sharded");
    if polling.is_enabled() {
        tracing::info!(
            target: "lockwright::backend::redis::ping",
            "the server shards PUBLISH, so waiters poll"
        );
        router.preload(&scripts::POLLING_LOCK).await;
    }
    Ok(())
}
