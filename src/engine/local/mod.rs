//! Sharing tickets between the tasks of one client.

pub mod cached_read;
pub mod claim;
pub mod queue;
