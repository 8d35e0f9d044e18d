//! The names of the locks that stand for a cache as a whole.
//!
//! Every process that caches a value read-locks one of `lockwright:cache:<index>:<cache>`, and
//! clearing the cache everywhere is a write to all of them. A cluster has several, so that each entry
//! can depend on one that is on its own shard.

use super::Backend;

/// Starts each of these names.
pub const PREFIX: &str = "lockwright:cache:";

/// The number of names on a cluster. Clients of all versions must agree on it.
const NAMES_ON_CLUSTER: usize = 64;

/// Leaves room for the prefix within the limit on names. Caches that differ only after this many
/// bytes are cleared together.
const MAX_CACHE_BYTES: usize = 480;

pub fn lock_names(backend: &dyn Backend, cache: &str) -> impl Iterator<Item = String> {
    let count = if backend.capabilities().is_sharded {
        NAMES_ON_CLUSTER
    } else {
        1
    };
    let end = (0..=MAX_CACHE_BYTES).rfind(|end| cache.is_char_boundary(*end));
    let cache = &cache[..end.unwrap_or_default()];
    (0..count).map(move |index| format!("{PREFIX}{index}:{cache}"))
}
