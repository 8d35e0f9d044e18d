//! `Cache`, `KeyedCache` and `Cached`.

pub mod bounds;
pub mod dead_readers;
pub mod deadlocks;
pub mod entries;
pub mod keys;
pub mod loads;
pub mod pages;
pub mod refresh;
pub mod single;
pub mod weights;
pub mod writers;
