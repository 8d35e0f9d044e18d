//! Behaviour specific to Redis: topologies, fault tolerance and server load.
//!
//! Every test starts its own servers, so tests can run in parallel. They need `redis-server`, and
//! `openssl` with the `tls` feature, so run them with `-- --include-ignored`.
//!
//! A test that counts requests or connections, or relies on their order, runs on one thread. With
//! several, a worker that the operating system deschedules counts as blocked, and fred reconnects.
//!
//! Start at [`harness::ContendedLock`] and [`connection_faults`]
//! for the typical shape of a test. Backend-independent behaviour is in `tests/conformance`.

use std::time::Duration;

mod harness;

mod advice;
mod batching;
mod cache_fleet;
mod cached;
mod cancellation;
mod cluster;
mod cluster_down;
mod connect;
mod connection_faults;
mod contention;
mod credentials;
mod data_loss;
mod deadlock_probes;
mod degraded_topologies;
mod fail_fast;
mod failover;
mod fair_order;
mod fair_pool;
mod foreign_data;
mod full_valkey;
mod idle_waiters;
mod late_requests;
mod lazy;
mod logs;
mod long_queue;
mod lookups;
mod lost_writes;
mod many_names;
mod network;
mod processes;
mod provider_mock;
mod providers;
mod receipts;
mod redisson;
mod redlock;
mod reentrancy;
mod released_names;
mod replication;
mod resource_usage;
mod sentinel;
mod sentinel_strays;
mod server_faults;
mod shard_channels;
mod shutdown;

mod time_limits;
#[cfg(feature = "tls")]
mod tls;
mod tokens;
mod upgrade_from_before_0_1_0;
mod waiter_delay;
mod watchdog;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

type Result<T = ()> = anyhow::Result<T>;
