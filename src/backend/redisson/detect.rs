//! Looks for Redisson's locks on behalf of a client with native keys, which does not exclude them.

use std::time::Duration;

use tokio::time::timeout;

use super::inspect::read_holders;
use crate::backend::redis::connection::Connection;
use crate::backend::redis::router::Router;
use crate::protocol::{BackendError, Check, Result, codec};
use crate::runtime::join_all;

const TIME_LIMIT: Duration = Duration::from_secs(5);
const READS_PER_BATCH: usize = 100;

/// Parts of the names of a lock's other keys. `SCAN` returns them even if the ACL protects them.
const DERIVED_KEYS: &[&str] = &[
    "redisson_lock_queue:",
    "redisson_lock_timeout:",
    "redisson_lock_token:",
    "redisson_unlock_latch:",
    ":rwlock_timeout:",
];

/// Scans the keys outside `namespace`, and warns if one belongs to a Redisson lock.
pub async fn check_for_locks(router: &Router, namespace: &str) -> Check {
    let (nodes, own_prefix) = (router.nodes(), format!("{namespace}:{{"));
    let search = |node| timeout(TIME_LIMIT, find_key(router, node, &own_prefix));
    let mut scope = "in a full scan".to_owned();
    for outcome in join_all(nodes.iter().map(|node| search(node))).await {
        match outcome {
            Ok(Ok(Some(key))) => {
                return Check::Warning(format!(
                    "Redisson: the key {key:?} belongs to a Redisson lock, which this URL does not \
                     exclude (to share locks with Java, use a redisson scheme)"
                ));
            }
            Ok(Ok(None)) => {}
            Ok(Err(BackendError::Permanent(_))) => {
                scope = "by key name, but this user cannot read other applications' hashes, \
                    so a plain or write lock would be missed"
                    .to_owned();
            }
            Ok(Err(error)) => scope = format!("before the scan failed ({error})"),
            Err(_) => scope = format!("in a partial scan of {TIME_LIMIT:?}"),
        }
    }
    Check::Passed(format!("Redisson: none of its locks found {scope}"))
}

/// Reads no more hashes after one is refused, and returns that error unless it finds a key.
async fn find_key(router: &Router, node: &Connection, own_prefix: &str) -> Result<Option<String>> {
    let (mut cursor, mut refusal) = ("0".to_owned(), None);
    loop {
        let scan = ["SCAN", &cursor, "COUNT", "1000"];
        let scan_hashes = ["SCAN", &cursor, "COUNT", "1000", "TYPE", "hash"];
        let (page, hashes) = tokio::try_join!(node.send(&scan), node.send(&scan_hashes))?;
        let is_foreign = |key: &&String| !key.starts_with(own_prefix);

        let hashes: Vec<_> = hashes.iter().skip(1).filter(is_foreign).collect();
        for batch in hashes.chunks(READS_PER_BATCH) {
            if refusal.is_some() {
                break;
            }
            let reads = join_all(batch.iter().map(|key| read_holders(router, key))).await;
            for (&key, holders) in batch.iter().zip(reads) {
                match holders {
                    Ok(Some(_)) => return Ok(Some(key.clone())),
                    Ok(None) => {}
                    Err(error @ BackendError::Permanent(_)) => refusal = Some(error),
                    Err(error) => return Err(error),
                }
            }
        }
        let mut keys = page.iter().skip(1).filter(is_foreign);
        let derived = keys.find(|key| DERIVED_KEYS.iter().any(|part| key.contains(part)));
        if let Some(key) = derived {
            return Ok(Some(key.clone()));
        }

        cursor.clone_from(page.first().ok_or_else(|| codec::unexpected_reply(""))?);
        if cursor == "0" {
            return refusal.map_or(Ok(None), Err);
        }
    }
}
