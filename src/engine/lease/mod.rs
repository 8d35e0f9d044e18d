//! One ticket's life: acquiring it, renewing it and releasing it.

pub mod hold;
pub mod hold_view;
pub mod waiters;
pub mod watchdog;
