//! Names the internal locks of a cache as the application knows them.

use super::Session;
use crate::protocol::generation;
use crate::protocol::volume::{self, CoveredHold};

/// Returns `<cache>:*` for a lock that a cache holds for its own use, and otherwise `lock`.
pub fn of(session: &Session, lock: &str) -> String {
    let cache = if lock.starts_with(volume::PREFIX) {
        cache_with_volume(session, lock)
    } else {
        cache_of_generation(lock).map(str::to_owned)
    };
    cache.map_or_else(|| lock.to_owned(), |cache| format!("{cache}:*"))
}

fn cache_of_generation(lock: &str) -> Option<&str> {
    Some(lock.strip_prefix(generation::PREFIX)?.split_once(':')?.1)
}

/// Only the tickets that a volume lease covers name its cache.
fn cache_with_volume(session: &Session, volume: &str) -> Option<String> {
    let cache = std::cell::OnceCell::new();
    session.registry.any(|ticket| {
        CoveredHold::parse(&ticket.request.lock, &ticket.request.ticket)
            .filter(|hold| hold.volume == volume)
            .map(|hold| cache_of_generation(hold.cache).unwrap_or(hold.cache))
            .is_some_and(|name| cache.set(name.to_owned()).is_ok())
    });
    cache.into_inner()
}
