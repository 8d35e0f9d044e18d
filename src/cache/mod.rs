//! In-memory values that are kept coherent by read locks.
//!
//! A value is loaded under a read lock, and served only while that lock is still held. A writer
//! cannot start before every cache has released, so no value is older than the last completed
//! write. [`Cache`] and [`Cached`] are thin handles: start at [`lookup`]. `engine::cache` has the life
//! of an entry, the requests of a miss, and the time constants.
//!
//! | Module | Job |
//! |---|---|
//! | [`handle`], [`cached`] | [`Cache`] and [`Cached`] |
//! | [`keyed`] | [`KeyedCache`], which turns each key into text |
//! | [`key_text`] | That text, and [`TupleKey`], a key of several parts |
//! | [`lookup`] | Everything that a miss does |
//! | [`entries`] | The values in memory. It does not import `lookup` |

mod cached;
mod entries;
mod error;
mod handle;
mod key_text;
mod keyed;
mod lookup;

pub use cached::Cached;
pub use error::LoadError;
pub use handle::Cache;
pub use key_text::TupleKey;
pub use keyed::KeyedCache;
