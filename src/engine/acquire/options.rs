//! The options of a lock that the engine acts on. The methods in `locks/modifiers.rs` set them.
//!
//! # Adding an option
//!
//! First choose where the option lives, and add its field there:
//!
//! | An option that | Such as | Is a field of |
//! |---|---|---|
//! | Applies to each name | `lease` | [`LockOptions`] |
//! | Applies to the whole lock | `timeout` | `WaitOptions`, in `locks/lock.rs` |
//! | Reaches the server within the ticket's ID, and so needs no change to a script | `label` | [`TicketTags`] |
//!
//! The compiler then names the places that give it a default, validate it, combine it for several locks,
//! and pass it on to other locks. In `Acquire::new`, decide whether tasks that differ in it may share a
//! ticket. The compiler cannot name these steps:
//!
//! | Step | Functions | File |
//! |---|---|---|
//! | Add the public method. For each name, it must call `configure` | `Lock::lease`, `Lock::timeout` | [`locks/modifiers.rs`](../../locks/modifiers.rs) |
//! | Act on it during the wait, or during the hold | `Lock::acquire_within`, `Lock::start_deadline` | [`locks/lock.rs`](../../locks/lock.rs) |
//! | Offer it for a cache's locks, if it suits them | `Options::apply` | [`entries/options.rs`](../../cache/entries/options.rs) |
//! | Decide whether a second hold inherits it, as after a downgrade | `OwnedTicket::duplicate` | [`lease/owned/keep.rs`](../lease/owned/keep.rs) |
//!
//! Read an option of each name through `Lock::members`, or in `Acquire`, and test it in a `Lock::all` of
//! locks that differ in it. In such a lock, `Lock::options` holds only `max_hold`, which is the one field
//! there that applies to the whole lock.
//!
//! A re-entry shares its caller's hold, so it ignores options that only affect the request. `resume`
//! restores only the options that `Detached` stores.
//!
//! An option that the server must act on is a change to the protocol. It needs a new version of the Lua
//! and SQL scripts, and support or a refusal in every backend. Add its field to `Request`, follow the
//! compiler, and then take these steps:
//!
//! | Step | Functions | File |
//! |---|---|---|
//! | Set it | `Session::register` | [`session/mod.rs`](../session/mod.rs) |
//! | Encode it | `encode_request` | [`protocol/codec.rs`](../../protocol/codec.rs) |
//! | Check the fast path, which reads the terms at fixed offsets |  | [`lua/lock.v10/fast/lone.lua`](../../../lua/lock.v10/fast/lone.lua) |
//!
//! Add a case to `tests/conformance`, and the option to the generator in
//! `simulation/tests/session/whole_client`.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::lease::owned::PositionCallback;
use crate::protocol::{Kind, TicketTags};

/// How the caller wants to hold a lock. Each rule names every field, so that the compiler asks about a
/// new one.
#[derive(Clone)]
pub struct LockOptions {
    pub kind: Kind,
    /// The number of semaphore permits.
    pub weight: u32,
    /// Overrides the client's lease.
    pub lease: Option<Duration>,
    /// Rules out sharing the ticket with other tasks, even of the same owner.
    pub is_dedicated: bool,
    pub max_hold: Option<Duration>,
    pub on_wait: Option<Arc<PositionCallback>>,
    pub tags: TicketTags,
}

impl LockOptions {
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            weight: 1,
            lease: None,
            is_dedicated: false,
            max_hold: None,
            on_wait: None,
            tags: TicketTags {
                is_fair: kind == Kind::Fair,
                ..TicketTags::default()
            },
        }
    }
}
