//! `Lock::transaction` on real servers. Start at [`fixture`], whose audit compares a call's result with
//! the database. [`failures`] has the tests that also run on the other libraries.
//!
//! With both series of sqlx enabled, this runs on 0.8. `scripts/nightly sqlx` runs it on 0.9.
#![cfg(any(feature = "sqlx-postgres-0_8", feature = "sqlx-postgres-0_9"))]

#[cfg(feature = "sqlx-postgres-0_8")]
extern crate sqlx_0_8 as sqlx;
#[cfg(not(feature = "sqlx-postgres-0_8"))]
extern crate sqlx_0_9 as sqlx;

mod adapter;
mod backends;
mod failures;
mod large_work;
mod library;
mod limits;
mod nested_calls;
mod rules;
mod schemas;
mod settings;
mod shapes;
mod table;
mod tenants;

use failures::{fixture, line};
