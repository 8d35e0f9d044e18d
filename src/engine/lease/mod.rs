//! One ticket's life: acquiring it, renewing it and releasing it.

pub mod hold;
pub mod volume;
pub mod waiters;
pub mod watchdog;
