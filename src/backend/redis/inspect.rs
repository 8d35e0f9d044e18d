//! Lists locks: `SCAN` finds their keys, and the inspect script reads each lock atomically.

use super::keys::{Keys, escape_glob};
use super::router::Router;
use super::scripts::{self, Route, ScriptCall};
use crate::protocol::{BackendError, LockInfo, Result, Selection, codec};
use crate::runtime::try_join_all;

/// Small enough that a batch delays lock requests by only a few milliseconds.
const LOCKS_PER_BATCH: usize = 100;

pub async fn inspect(router: &Router, keys: &Keys, selection: Selection) -> Result<Vec<LockInfo>> {
    let mut names = match selection {
        Selection::Name(name) => vec![name],
        Selection::Pattern(pattern) => {
            let glob = escape_glob(&keys.lock(&pattern));
            let found = router.scan_hashes(&glob).await?;
            found.iter().filter_map(|key| keys.lock_name(key)).collect()
        }
    };
    names.sort_unstable();
    names.dedup();

    let locks_per_call = if router.allows_multi_key_calls() {
        LOCKS_PER_BATCH
    } else {
        1
    };
    let mut locks = Vec::new();
    for batch in names.chunks(LOCKS_PER_BATCH) {
        let read_in_calls_of =
            |size| try_join_all(batch.chunks(size).map(|names| read(router, keys, names)));
        let replies = match read_in_calls_of(locks_per_call).await {
            // A sharding proxy looks like one server, but refuses keys of different slots.
            Err(BackendError::Permanent(_)) if locks_per_call > 1 => read_in_calls_of(1).await?,
            result => result?,
        };
        locks.extend(codec::decode_locks(&replies.concat(), |key| {
            keys.lock_name(key)
        }));
    }
    Ok(locks)
}

/// Reads one lock without its queue. Fails if it is migrating and cannot be followed.
pub async fn inspect_holders(router: &Router, keys: &Keys, name: &str) -> Result<Vec<LockInfo>> {
    let lines = run_script(router, &[keys.lock(name)]).await?;
    Ok(codec::decode_locks(&lines, |key| keys.lock_name(key)).collect())
}

async fn read(router: &Router, keys: &Keys, names: &[String]) -> Result<Vec<String>> {
    let keys: Vec<_> = names.iter().flat_map(|name| keys.lock_and_queue(name)).collect();
    run_script(router, &keys).await.or_else(BackendError::omit_migrating)
}

async fn run_script(router: &Router, keys: &[String]) -> Result<Vec<String>> {
    let mut call = ScriptCall::new(&scripts::INSPECT, keys, &[]).via(Route::FollowFirstKey);
    Ok(router.eval_boxed(&mut call).await?.to_vec())
}
