//! Fault tolerance and interoperability of the SQL, etcd, ZooKeeper and Redisson backends.
//!
//! Start at [`scenarios`], which every backend runs against a real server. Each backend module adds
//! the tests specific to it and is compiled only with its Cargo feature.
#![cfg(any(
    feature = "postgres",
    feature = "mysql",
    feature = "etcd",
    feature = "zookeeper",
    feature = "driver"
))]

use std::time::Duration;

mod fair_order;
mod harness;
mod scenarios;

#[cfg(any(feature = "mysql", feature = "postgres"))]
mod distant_waiter;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
mod ephemeral;
#[cfg(feature = "etcd")]
mod etcd;
#[cfg(any(
    feature = "etcd",
    feature = "mysql",
    feature = "postgres",
    feature = "zookeeper"
))]
mod mass_release;
#[cfg(any(feature = "driver", feature = "postgres"))]
mod missed_handoffs;
#[cfg(any(feature = "driver", feature = "mysql", feature = "postgres"))]
mod missed_writer;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "driver")]
mod redisson;
#[cfg(feature = "driver")]
mod redisson_cluster;
#[cfg(feature = "driver")]
mod redisson_java;
#[cfg(any(feature = "etcd", feature = "mysql", feature = "postgres"))]
#[cfg_attr(not(feature = "postgres"), allow(dead_code))]
mod relay;
#[cfg(any(feature = "driver", feature = "mysql", feature = "postgres"))]
mod short_lease;
#[cfg(feature = "zookeeper")]
mod zookeeper;

const MILLI: Duration = Duration::from_millis(1);

type Result<T = ()> = anyhow::Result<T>;
