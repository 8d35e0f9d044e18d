//! The failures that a transaction must survive on every database library.
//!
//! These tests reach the library under test only through `crate::library`, and audit the database
//! through sqlx. `tests/adapters` runs them on the other libraries.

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
