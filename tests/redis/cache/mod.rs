//! Caches: invalidation, server load, restarts and failovers.

mod cached;
mod fleet;
mod lost_writes;
