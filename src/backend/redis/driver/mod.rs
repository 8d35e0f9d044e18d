//! Adapters that give the `redis` and `fred` crates the same minimal interface.
//!
//! A [`Driver`] sends commands over one socket, and its [`Subscription`] receives pub/sub messages.
//! Both adapters guarantee the following:
//!
//! * A command is queued for writing when its future is first polled.
//! * Nothing is retried, and a lost connection is not reopened.
//! * A reply is flattened into a list of strings, and an error is returned as text.
//! * Dropping the subscription closes the socket.
//!
//! `SSUBSCRIBE` and `SUNSUBSCRIBE` take one channel per command, and need a socket of their own: when
//! a slot moves, the server sends an extra frame, which shifts replies to the wrong commands.
//!
//! Start with `fred.rs`, the default. `redis.rs` is used if both features are enabled.

#[cfg(feature = "fred")]
#[cfg_attr(feature = "redis", allow(dead_code))]
mod fred;

pub mod endpoint;
mod pubsub;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "fred")]
#[cfg_attr(feature = "redis", allow(dead_code))]
mod relay;

#[cfg(not(feature = "redis"))]
pub use self::fred::{Driver, Subscription};
pub use self::pubsub::Message;
#[cfg(feature = "redis")]
pub use self::redis::{Driver, Subscription};
pub use super::config::CONNECT_TIMEOUT;
