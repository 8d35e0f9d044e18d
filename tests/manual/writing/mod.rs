//! The code of `docs/writing.md`. Its tests are in the modules below.

#[cfg(feature = "mysql")]
mod mysql;
mod parcel;
mod rows;
mod rules;

use parcel::order_pickup;

extracted!("docs/writing.md", rs_blocks);
