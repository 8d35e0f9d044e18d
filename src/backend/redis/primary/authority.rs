//! Whatever chooses the primary, and can be asked whether it still names the same server.
//!
//! | Deployment | Who is asked | Where |
//! |---|---|---|
//! | Sentinel | Half of the Sentinels, without whom no failover has a majority | `Sentinels::confirm` |
//! | Cluster | Half of the other primaries, for the same reason | `cluster::peers` |
//! | Any other | The URL's host name, through a new connection | `connection::name` |
//!
//! This file imports only the standing, because the simulation includes it by path.

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::standing::Primary;

pub trait Authority: Sync {
    /// Has no timeout.
    fn ask(&self, primary: &Primary) -> impl Future<Output = Verdict> + Send;

    /// Starts a health check.
    fn check_primary(&self);

    /// Moves the client to the primary that has been chosen instead.
    fn on_replaced(&self);

    /// Tells the client that its holds have to fall back.
    fn on_lapsed(&self, primary: &Primary);
}

pub enum Verdict {
    /// It had chosen no other server at this time.
    Confirmed(Instant),
    Replaced,
    Unknown,
}

/// The primaries of a cluster.
pub trait Peers: Send + Sync {
    /// Asks whether the node at `address` is a primary. Returns `None` if there is no other to ask.
    fn vote<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Option<Verdict>>;

    fn refresh_slot_map(&self);
}

/// Returns how many of these voters have to name a primary. A failover needs more than half of them.
pub fn quorum(voters: usize) -> usize {
    voters.div_ceil(2)
}
