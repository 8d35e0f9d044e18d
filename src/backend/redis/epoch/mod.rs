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
//! | A flush | The lock script, at the first missing hash or hold | That script. The new epoch is then announced to all clients |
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
//! * The server has a *marker*: a script that clients load once it has served a full wait. A flush
//!   leaves it, so this is a flush or a new namespace.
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
