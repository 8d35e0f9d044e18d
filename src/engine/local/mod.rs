//! Sharing tickets between the tasks of one client.

pub mod acquire;
pub mod cached_read;
pub mod claim;
pub mod queue;
pub mod table;
