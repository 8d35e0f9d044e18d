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
//! | [`options`] | The settings of one handle |
//! | [`keyed`] | [`KeyedCache`], which turns each key into text |
//! | [`key_text`] | That text, and [`TupleKey`], a key of several parts |
//! | [`lookup`] | `get` and `get_with` |
//! | [`many`] | `get_many_with` |
//! | [`miss`] | Leads or follows the load of a missing value |
//! | [`access`] | Gets a leader its read lock, or revalidates the entry |
//! | [`read_lock`] | Acquires the read lock of a load, under a volume lease if it can |
//! | [`core`](self::core) | Serves hits, and adds and removes entries |
//! | [`store`] | The entries |
//! | [`eviction`] | Chooses the entry that makes room |
//! | [`idle`] | Removes the entries that no lookup uses |
//! | [`weigher`] | Weighs a value against the limit of its cache |
//! | [`flight`] | Lets concurrent callers share a load |
//! | [`follow`] | Waits for another caller's load, and takes over if that is stuck |
//! | [`limits`] | Bounds every wait of a lookup |
//! | [`job`] | Runs a load, and caches and shares its result |
//! | [`load`] | Makes a load a callee of its read lock, and restores that lock or cancels the load |
//! | [`refresh`] | Reloads old values in the background, and backs off if that fails |

mod access;
mod cached;
mod core;
mod error;
mod eviction;
mod flight;
mod follow;
mod handle;
mod idle;
mod job;
mod key_text;
mod keyed;
mod limits;
mod load;
mod lookup;
mod many;
mod metrics;
mod miss;
mod options;
mod read_lock;
mod refresh;
mod store;
mod weigher;

pub use cached::Cached;
pub use error::LoadError;
pub use handle::Cache;
pub use key_text::TupleKey;
pub use keyed::KeyedCache;
