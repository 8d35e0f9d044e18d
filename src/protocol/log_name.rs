//! Names the internal locks of a cache as the application knows them.

use super::volume::{self, CoveredHold};
use super::{Request, generation};

/// Returns `<cache>:*` for a lock that a cache holds for its own use, and otherwise `lock`.
///
/// `requests` are those of the same client. Only the ones that a volume lease covers name its cache.
pub fn of<'a>(lock: &'a str, requests: impl Iterator<Item = &'a Request>) -> String {
    let cache = if lock.starts_with(volume::PREFIX) {
        requests
            .filter_map(|request| CoveredHold::parse(&request.lock, &request.ticket))
            .find(|hold| hold.volume == lock)
            .map(|hold| cache_of_generation(hold.cache).unwrap_or(hold.cache))
    } else {
        cache_of_generation(lock)
    };
    cache.map_or_else(|| lock.to_owned(), |cache| format!("{cache}:*"))
}

fn cache_of_generation(lock: &str) -> Option<&str> {
    Some(lock.strip_prefix(generation::PREFIX)?.split_once(':')?.1)
}
