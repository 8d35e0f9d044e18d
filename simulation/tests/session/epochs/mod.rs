//! Puts the library's own gate and keeper, and the real epoch script, between a client and its node.
//!
//! | Module | Job |
//! |---|---|
//! | [`server`] | A node's identity, its marker scripts and its epoch's key |
//! | [`gatekeeper`] | What the Redis backend's connection does with its keeper |
//! | [`transitions`] | Tests the gate alone |
//! | [`scenarios`] | Fixed cases that generated programs rarely reach |

mod gatekeeper;
mod scenarios;
mod server;
mod transitions;

pub use gatekeeper::{Admission, Gatekeeper};
pub use server::{Epochs, Hosting};
