//! Shares locks with the real Redisson client on a cluster and on Sentinel.
//!
//! Start at [`peers`], which has the checks that every topology runs.

mod peers;
mod redisson_cluster;
mod sentinel;
