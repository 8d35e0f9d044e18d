//! What a cache has in memory. Nothing here runs a load. Start at [`core`](self::core).
//!
//! | Module | Job |
//! |---|---|
//! | [`core`](self::core) | Serves hits, and adds and removes entries |
//! | [`store`] | The entries |
//! | [`eviction`] | Chooses the entry that makes room |
//! | [`idle`] | Removes the entries that no lookup uses |
//! | [`weigher`] | Weighs a value against the limit of its cache |
//! | [`metrics`] | Counts hits, misses and removals |
//! | [`flight`] | Lets concurrent callers share a load |
//! | [`options`] | The settings of one handle |
//! | [`refreshes`] | What the cache and its entries remember of their refreshes |
//! | [`protection`] | The holds under which a value may be cached |

pub mod core;
pub mod eviction;
pub mod flight;
pub mod idle;
pub mod metrics;
pub mod options;
pub mod protection;
pub mod refreshes;
pub mod store;
pub mod weigher;
