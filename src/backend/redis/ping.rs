//! Checks connectivity, and detects on first use whether the client has to poll.

use super::keys::Keys;
use super::polling::Polling;
use super::router::Router;
use super::scripts::{self, ScriptCall};
use crate::protocol::Result;

/// Enough to find a connected shard while most of a cluster is down.
const MAX_CANDIDATES: usize = 64;

/// Returns an unused lock name, on a connected server if possible. It is random, so that a retry
/// avoids a slot that is migrating or unassigned.
pub fn reachable_name(router: &Router, key_of: impl Fn(&str) -> String, client_id: &str) -> String {
    let random_name = || format!("{client_id}-{:08x}", fastrand::u32(..));
    std::iter::repeat_with(random_name)
        .take(MAX_CANDIDATES)
        .find(|name| router.is_connected_else_refresh(&key_of(name)))
        .unwrap_or_else(random_name)
}

/// Enables polling if the server shards `PUBLISH`. `name` must be unused.
pub async fn detect_polling(
    router: &Router,
    keys: &Keys,
    name: &str,
    polling: &Polling,
) -> Result<()> {
    if polling.is_decided() {
        return Ok(());
    }
    let (key, channel) = ([keys.lock(name)], keys.channel(name));
    let reply = router.eval_boxed(&ScriptCall::new(&scripts::PROBE, &key, &[&channel])).await?;
    polling.decide(reply.concat() == "sharded");
    if polling.is_enabled() {
        tracing::info!("the server shards PUBLISH, so waiters poll");
        router.preload(&scripts::POLLING_LOCK).await;
    }
    Ok(())
}
