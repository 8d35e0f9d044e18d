//! Tests of the Redis backend below the engine, against real servers. Start with `harness.rs`.

mod access_control;
mod addresses;
mod connecting;
mod failover;
mod harness;
mod operations;
mod reconnecting;
#[cfg(feature = "any-tls")]
mod tls;
mod urls;
