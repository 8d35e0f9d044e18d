//! The code of `docs/writing-by-hand.md`. Its tests are in the modules below.

mod mysql;
pub mod postgres;

use postgres::seats::log_failure;

use crate::parcel::run_step as order_pickup;

extracted!("docs/writing-by-hand.md", rs_blocks);

/// The page's two writes of a parcel.
#[derive(Clone, Copy)]
enum Form {
    Plain,
    Job,
}
