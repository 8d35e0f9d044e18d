//! The code of `docs/caching.md`, which is the `postgres_cache` example, on Redis and PostgreSQL.

#[allow(dead_code, reason = "`main` runs as a program")]
#[path = "../../../examples/postgres_cache.rs"]
pub mod example;
pub mod fleet;
mod lookups;
pub mod writes;
