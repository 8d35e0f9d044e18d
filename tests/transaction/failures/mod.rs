//! The failures that a transaction must survive on every database library.
//!
//! These tests reach the library under test only through `crate::library`, and audit the database
//! through sqlx. `tests/adapters` runs them on each adapter of `examples/adapters`.

mod cancellation;
mod commit;
mod crashes;
mod fence;
pub mod fixture;
pub mod line;
mod nested;
mod outages;
mod soak;
mod work;
