//! Fixtures shared by the integration tests, unit tests and benchmarks.
//!
//! Every test starts its own servers on free loopback ports, and they are killed on drop. Start
//! with [`server`] (Redis) or [`service`] (the other backends). [`proxy`] injects network faults,
//! [`worker`] runs lock holders in child processes, and [`fence`] checks mutual exclusion.
//!
//! A test that runs another program is marked `#[ignore = "needs ..."]`. It waits for an event with
//! [`time`], and for a workload with [`progress`].
//!
//! These modules do not use lockwright, so they observe it independently. Helpers that need a
//! `Client` are in the crate `client_support`.

#[cfg(feature = "postgres")]
pub mod booking;
pub mod cluster;
#[cfg(feature = "postgres")]
pub mod database;
pub mod failover;
pub mod failures;
pub mod fence;
pub mod frames;
pub mod http;
pub mod logs;
pub mod long_queue;
#[cfg(feature = "mysql")]
pub mod mysql;
pub mod postgres;
pub mod progress;
pub mod proxy;
pub mod redlock;
pub mod resp;
pub mod sentinel;
pub mod server;
pub mod service;
pub mod slow_link;
pub mod snapshot;
pub mod time;
pub mod tls;
pub mod worker;
