//! The code of `docs/web-services.md`. Its tests are in the modules below.

mod booking;
mod borrowing;
mod deployment;
mod forms;
mod statuses;

extracted!("docs/web-services.md", rs_blocks);
