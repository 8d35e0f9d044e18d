//! The feature `deadpool-postgres-0_15`.

mod common;
#[path = "deadpool/connections.rs"]
mod connections;
#[path = "../transaction/failures/mod.rs"]
mod failures;
#[path = "deadpool/library.rs"]
mod library;
mod pooler;
#[path = "deadpool/statements.rs"]
mod statements;
#[path = "../transaction/tenants.rs"]
mod tenants;

use common::deposit_in_sql as deposit;
use failures::{fixture, line};
