//! `Cache`, `KeyedCache` and `Cached`.

mod bounds;
mod deadlocks;
mod entries;
mod expiry;
mod idle;
mod interrupted_writes;
mod invalidation;
mod keys;
mod loads;
mod pages;
mod read_through;
mod refresh;
mod tuple_keys;
mod weights;
mod writers;
