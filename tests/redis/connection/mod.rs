//! Connecting and authenticating, and requests on a connection that is slow or breaks.

mod advice;
mod batching;
mod connect;
mod credentials;
mod faults;
mod late_requests;
mod lazy;
mod logs;
mod network;
mod time_limits;
#[cfg(feature = "tls")]
mod tls;
