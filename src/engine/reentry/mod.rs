//! Re-entering a lock that the caller already holds. `docs/reentry-rules.md` states the rules.
//!
//! A [`Holder`](holder::Holder) is an outermost guard of one lock, and every guard that re-enters it in
//! this client. Its [`record`] lists the guards, and decides who may enter and when the lock is released.
//! The [`call_stack`] and the [`owners`] are only two ways to find a holder. A guard that cannot be
//! re-entered and has no deadline needs none, and owns its claim directly.
//!
//! | To change | Edit |
//! |---|---|
//! | Who enters, waits or gets `Deadlock`; when a guard expires; when the lock is released | [`record`] |
//! | Which guards exclude each other | `record::levels` |
//! | The order of waiting siblings | `record::gates` |
//! | Which calls under a lock enclose the running code | [`call_stack`] |
//! | Which holder an acquire enters, and the deadline that it inherits | [`acquire`](super::acquire) |
//! | An owner's re-entry from another client into a caller's lock | `holder::loan` |
//! | The switch between a write and a read hold | `holder::mode` |
//! | `unlock`, `downgrade`, `keep_for` and `detach` of one name | [`part`] |

pub mod call_stack;
pub mod holder;
pub mod load;
pub mod owners;
pub mod part;
pub mod record;
pub mod runner;
pub mod view;
