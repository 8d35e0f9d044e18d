//! In-memory values that are kept coherent by read locks.
//!
//! A value is loaded under a read lock, and served only while that lock is still held. A writer
//! cannot start before every cache has released, so no value is older than the last completed
//! write. [`Cache`] and [`Cached`] are thin handles: start at [`lookup`].
//!
//! | Module | Job |
//! |---|---|
//! | [`lookup`] | `get` and `get_with` |
//! | [`miss`] | Leads or follows the load of a missing value |
//! | [`core`](self::core) | Serves hits, and adds and removes entries |
//! | [`store`] | The entries, and their eviction |
//! | [`flight`] | Lets concurrent callers share a load |
//! | [`load`] | Runs a load as a callee of its read lock, and ends its part in a deadlock |
//! | [`write`](mod@write) | The write that outlives its caller |

mod core;
mod error;
mod flight;
mod keyed;
mod load;
mod lookup;
mod metrics;
mod miss;
mod single;
mod store;
mod write;

pub use error::LoadError;
pub use keyed::Cache;
pub use single::Cached;
