//! The holds that keep cached values coherent, and what writers do about them.
//!
//! A value is loaded and kept under a read lock on its key, which the cache releases as soon as a
//! writer waits. The write starts only after that, so no lookup sees a value from before a completed
//! write. `crate::cache` has the lookups and the values, and this module has their holds.
//!
//! # The life of an entry
//!
//! An entry's hold has a lease of ten minutes, so that an idle cache costs the server little. That of
//! a `Cached` has the client's lease. It is trusted only while the client also has a short [`volume`]
//! lease, and while the cache's [`generation`] lasts. A hit reads the deadlines of all three, and
//! sends nothing.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | Loading | The load returns a value | Valid. If a writer waits by then, the callers get the value, and the hold is released |
//! | Loading | A writer waits | Loading. The load sends the writer [heartbeats](signal::send_heartbeats) for its first 5 s |
//! | Loading | A writer first waited [`timing::load_limit`] ago, a client lease by default, even if it has left since | Gone. **The load is cancelled** with `TimedOut` |
//! | Loading | The volume lease ends | Loading, after a pause for a new hold. If the old one is gone, a writer waits, or the backend stays away for a client lease, **the load is cancelled** with `Lost` |
//! | Loading | The hold itself expires, or the backend forgets it | Gone. **The load is cancelled** with `Lost` |
//! | Valid | A writer waits, the cache is cleared, or the entry is evicted or exceeds `max_idle` | Gone: the hold is released |
//! | Valid | The connection is lost | Unconfirmed, until the renewal that its next lookup sends |
//! | Valid | The volume lease ends | Lapsed |
//! | Lapsed | A lookup gets a new hold, and finds that the old one still exists | Valid, without a load |
//! | Lapsed | That lookup finds the old hold gone, or leaves before it knows | Gone |
//!
//! A load that may read through is never cancelled for its hold: it goes on, and is not cached. Any
//! load is also dropped with a caller that runs it in its own future, as `get` does.
//!
//! A guard that re-entered a load's read lock can outlive the client's last cache. It is then lost,
//! unless the backend renews each entry separately.
//!
//! Lookups of one key share a load. A follower starts a second load if the leader's future is no longer
//! polled, or after about 5 s if the follower holds a lock that other callers wait for.
//!
//! # The path of a miss
//!
//! The first miss of a cache sends three requests, one after another. None of them queues.
//!
//! 1. `try` for the exclusive lock `lockwright:volume:<client>:<n>`, unless another cache of the client
//!    has this volume lease already.
//! 2. `try` for a read lock on `lockwright:cache:<i>:<cache>`, the generation. A `Cached` has none, nor
//!    does a lookup within an `Owner`, which caches nothing.
//! 3. `try` for a read lock on `<cache>:<key>`, whose ticket names the volume lease.
//!
//! Later misses send only the third, when the [window](super::session::window) has room.
//! If the lock is busy, the lookup queues with a short lease, and repeats
//! the third request once it is granted. A cluster needs the first two for each shard. Redlock, etcd
//! and ZooKeeper have no volume leases, so their holds have the client's lease.
//!
//! | Module | Job |
//! |---|---|
//! | [`timing`] | The time constants |
//! | [`read`] | The hold of one cached value |
//! | [`volume`] | The short lease that covers a client's long holds |
//! | [`generation`] | The hold on a cache as a whole, which lets any process clear it |
//! | [`ended`] | Tells a cache which values it can free |
//! | [`signal`] | Messages through a lock's queue |
//! | [`writer`] | What a client's writers do about caches, with the three modules below |
//! | [`blocked`] | Steps aside for an unresponsive cache, and revokes the holds of one that has crashed |
//! | [`failover`] | Repeats the invalidations that a former primary may not have passed on |
//! | [`late`] | Invalidates again after a commit that can have outlasted its write lock |
//! | [`announced`] | The writer that a transaction queues before its commit |
//! | [`write_history`] | Remembers the names that this client has written, and when |

pub mod announced;
mod blocked;
pub mod ended;
mod failover;
pub mod generation;
pub mod late;
pub mod read;
pub mod signal;
pub mod timing;
pub mod volume;
mod write_history;
pub mod writer;
