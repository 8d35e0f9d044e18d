//! The code of `docs/web-services.md`. Its tests are in the modules below.

mod booking;
pub mod deployment;
mod forms;
mod statuses;

use forms::charge_and_record;

extracted!("docs/web-services.md", rs_blocks);
