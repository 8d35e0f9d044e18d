//! The feature `deadpool-postgres-0_14`.

extern crate deadpool_postgres_0_14 as deadpool_postgres;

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
