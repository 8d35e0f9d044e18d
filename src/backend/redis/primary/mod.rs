//! Keeps a client from relying on a primary that a promoted replica has replaced.
//!
//! A new primary's [gate](super::epoch) lets holders reclaim what it lacks. This module covers the
//! old primary that stays alive, and keeps granting and renewing. On a server with replicas:
//!
//! 1. A grant or a renewal counts only while that server is *confirmed* as the primary: every replica
//!    is acknowledging its stream, or else its [`authority`] still names it.
//! 2. If nothing confirms it, each hold falls back to the lease that the replicas have, before a new
//!    primary's gate can open. A hold that they may lack ends.
//! 3. A hold that is about to expire on the old primary is not extended on the new one. Nobody renews it
//!    on the old one any longer, and a rival's confirmation of that server counts for up to 2.5 s more.
//!    This does not apply after the old primary has refused a connection.
//!
//! The health check, `INFO replication`, provides the confirmations. It runs beside a busy client's
//! requests, so an acquire waits for no further round trip. A client that has written a job's record stays
//! busy until the replicas have it, so that it can restore the record on a new primary.
//!
//! # When holds fall back
//!
//! The gate opens at least 4 s after a promotion. We assume that a replica is promoted either on
//! purpose, which closes its link to the primary, or at least 3 s after the primary has fallen silent.
//! The times count from when the last confirming question was sent, and each leaves 0.25 s to spare.
//!
//! | What the client observes | Earliest promotion | Holds fall back after |
//! |---|---|---|
//! | The primary replies, and has lost a replica's link | At once | 3.75 s |
//! | The primary replies, and a replica is silent | At once. Its acknowledgement can have been 2 s old | 3.75 s |
//! | The primary replies, and a replica is heard but receives nothing | At once. That takes up to 3 s to show | 3.75 s |
//! | The primary is silent, and the authority names it | At once | 3.75 s, or as in the next row if that is later |
//! | The primary is silent | After 3 s | 6.75 s |
//! | The primary refuses connections | It grants nothing, so its holders wait for the next one | Never |
//!
//! A holder checks once a second, so the last confirmation is up to 1 s old when a stall begins. That
//! leaves 5.75 s for the stall and the next check. The price is that the 3 s count from the last reply
//! that this client has had. If others lost the primary up to 2 s before, a promotion needs 5 s.
//!
//! A question through a name opens a connection, which takes up to ten round trips. Beyond a round trip of
//! 150 ms, its answer would come too late, so the failure of a replica would end holds on a healthy primary.
//! While a replica is missing, a confirmation therefore counts a second longer for each further 100 ms.
//! Such a client's hold can outlast the gate, and the third rule does not allow for its grants. The round
//! trip is the shortest of the last three health checks, and at most 1 s.
//!
//! When a server starts its stream, the times count from the report that shows it, so that a first replica
//! or a backup ends no hold.
//!
//! A replica's lack of progress shows only between two checks. So if just the primary's packets are lost,
//! a client that was idle can take it for confirmed for 3 s, while retransmitted acknowledgements arrive.
//!
//! | Module | Job |
//! |---|---|
//! | [`standing`] | Decides what counts, and when holds fall back. It does no I/O |
//! | [`detector`] | Keeps those times, and makes grants wait |
//! | [`authority`] | Asks the Sentinels, the other primaries or the server's name |
//!
//! [`lineage`](super::lineage) tells how much the replicas have, `Ticket::fall_back` shortens a hold,
//! and `renewal::extend` applies the third rule.

pub mod authority;
pub mod detector;
pub mod standing;
