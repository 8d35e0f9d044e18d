//! The code of `docs/migrating.md`. Its tests are in the module below.

mod from_moka;

extracted!("docs/migrating.md", rs_blocks);
