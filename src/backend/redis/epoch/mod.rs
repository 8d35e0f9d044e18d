//! Lets holders keep their locks when the server loses its data.
//!
//! An *epoch* is a time in which one server has kept all its data. One key stands for it. That key's
//! name includes the server's identity, so a restart, an old snapshot, a promotion and a flush all
//! leave it missing. The first client to find it missing begins the next epoch, which starts *closed*:
//! clients only renew and reclaim what they hold, until the server's clock opens it.
//!
//! | How the data was lost | Who notices | What keeps others out until then |
//! |---|---|---|
//! | A restart or a failover | Each client, on its new connection | The client's [`gate`], which that connection has to pass |
//! | A flush | The lock script, at the first missing hash, hold or queue entry | That script. The new epoch is then announced to all clients |
//!
//! # The wait
//!
//! The full wait of 4 s starts when the first client reaches the new server. A holder notices a silent
//! server within 2.1 s and retries at least twice a second, which leaves over a second to reconnect
//! and reclaim. An idle cache stops its hits within 3.2 s, even if it reaches no server.
//!
//! A brief wait lasts a quarter of a second, and until every connected client has reclaimed. It is
//! enough where no holder can still be waiting for a former server:
//!
//! * The server has a *marker*: a script that clients load once it has served a full wait, even one
//!   that flushes have interrupted. A flush leaves it, so this is a flush or a new namespace.
//! * The server is on this machine, and was not promoted. Its predecessor's sockets have closed, and
//!   those clients reconnect at once. The first of them makes the wait a full one.
//!
//! | Module | Job |
//! |---|---|
//! | [`gate`] | Decides which requests may pass. It does no I/O |
//! | [`keeper`] | Asks the server about its epoch, and makes requests wait |
//!
//! `connection::node` connects the keeper to a socket, `lua/epoch.v1.lua` has the server's rules, and
//! `engine::session::recovery` reclaims the holds.
//!
//! # The rules of the protocol
//!
//! 1. A client asks about the epoch on each new connection, after a message on
//!    `<namespace>:wake:all:<db>`, after a `closed` reply, and every ten minutes.
//! 2. In a new epoch, it sends `reclaim` for each hold that is in use. A lost hold can be restored
//!    only in the epoch's first 4 s.
//! 3. Until it has reclaimed and the epoch is open, it sends only the requests that need nothing
//!    but a hold, such as `renew` and `keep`, and it ignores the messages of locks. Its waiters
//!    recheck afterwards.
//! 4. It confirms each cached value before its next hit. It drops one that has lapsed or is from
//!    before an earlier loss, because a snapshot can bring back a hold that a writer has revoked or
//!    never seen.
//! 5. On a server with replicas, it counts a grant or a renewal only while that server is confirmed
//!    as the primary. Otherwise it gives up what the replicas may lack, before the next epoch can
//!    open.
//!
//! A flush breaks no connection. So a request that finds a hash, a hold or its queue entry missing reads
//! the epoch's key, and replies `closed` unless the epoch is open. The client repeats that request later.
//!
//! # When the identity misleads
//!
//! | If | Then |
//! |---|---|
//! | A proxy on loopback leads to a remote server that is replaced | A new process takes that server for a local one, and can get a lock before its holder returns |
//! | A proxy reports a constant `run_id` | A return to an old snapshot is noticed only if a former client is the first to reconnect, and finds the scripts gone |
//! | The server hides its identity, as when `INFO` is denied | A snapshot or a promotion is noticed only if the server lacks the scripts. That needs Redis 7 or later, and does not cover a failover back to a former primary that has kept running |

pub mod gate;
pub mod keeper;

use tokio::sync::watch;

use super::keys::{Assignment, Keys};

/// What the connections of one client share.
pub struct Epochs {
    pub keys: Keys,
    /// Every client of the namespace hears of a new epoch here.
    pub channel: String,
    /// A cluster's latest slot map.
    pub slots: watch::Sender<Vec<Assignment>>,
}

impl Epochs {
    pub fn new(keys: Keys, database: Option<u8>) -> Self {
        Self {
            // The databases of a server share its channels.
            channel: keys.channel(&format!("all:{}", database.unwrap_or(0))),
            keys,
            slots: watch::Sender::default(),
        }
    }
}
