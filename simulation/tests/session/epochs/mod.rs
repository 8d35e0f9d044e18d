//! Puts the library's own gate and keeper, and the real epoch script, between a client and its node.
//!
//! | Module | Job |
//! |---|---|
//! | [`server`] | A node's identity, its marker scripts and its epoch's key |
//! | [`gatekeeper`] | What the Redis backend's connection does with its keeper |
//! | [`replica`] | A replica, and what that connection does with its detector |
//! | [`transitions`] | Tests the gate alone |
//! | [`scenarios`] | Fixed cases that generated programs rarely reach |
//! | [`promotions`] | The same for a primary with a replica: what a stall or a partition costs |

mod gatekeeper;
mod promotions;
mod replica;
mod scenarios;
mod server;
mod transitions;

pub use gatekeeper::{Admission, Gatekeeper};
pub use replica::{Link, LinkEnd, Lookout};
pub use server::{Epochs, Hosting};
