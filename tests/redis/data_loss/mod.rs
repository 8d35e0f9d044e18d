//! A server that loses its data: by a restart, an old snapshot, a failover, a flush or an eviction.
//!
//! Start at [`holds`], which checks the main promise on each kind of [`deployment`].
//!
//! After a restart, the server grants nothing for 4 s. A test therefore checks several things after
//! each fault, and runs independent scenarios concurrently, on servers of their own.

mod deployment;

mod caches;
mod cost;
mod ended_holds;
mod eviction;
mod gate;
mod holds;
mod policy;
mod records;
mod soak;
mod tokens;
