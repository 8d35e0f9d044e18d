//! Deployments of several servers: replicas, Sentinel, Cluster and Redlock.

pub mod cluster;
mod cluster_down;
mod degraded;
mod failover;
mod old_primary;
mod redlock;
mod replication;
mod sentinel;
mod sentinel_strays;
mod shard_channels;
