//! The rules for locks and caches within the work of a transaction.
//!
//! These tests reach the library under test only through `crate::library`. `tests/adapter_only` runs
//! them in a build that has no feature for a database library.

mod invalidation;
mod lookups;
mod nesting;
