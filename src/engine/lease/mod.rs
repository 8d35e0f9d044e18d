//! One ticket's life: acquiring it, renewing it and releasing it.

pub mod owned;
pub mod waiters;
pub mod watchdog;
