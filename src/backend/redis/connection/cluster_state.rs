//! Asks a cluster node whether it refuses all keys, as it does without a majority of the primaries.
//!
//! The documented ACL does not allow `CLUSTER INFO`, and fred closes its connection at any
//! `CLUSTERDOWN` reply. A script that declares no key still runs, and can catch the refusal.

use crate::backend::redis::raw::RawConnection;
use crate::backend::redis::scripts;
use crate::protocol::Result;

const READ_KEY: &str = "local reply = redis.pcall('EXISTS', ARGV[1]) \
    return { 'error', type(reply) == 'table' and reply.err or '' }";

/// `key` can be any that the ACL allows, because a node checks its state before the key's slot.
pub async fn is_down(node: &RawConnection, key: &str) -> Result<bool> {
    let hash = scripts::sha1(READ_KEY);
    let (load, run) = (["SCRIPT", "LOAD", READ_KEY], ["EVALSHA", &hash, "0", key]);
    let (_, reply) = tokio::try_join!(biased; node.send(&load), node.send(&run))?;
    Ok(reply.concat().contains("cluster is down"))
}
