//! Keeps reads on the primary, behind a pooler that sends them to standbys.
//!
//! A standby lags, so a scheduled job would miss the record of its last run, and a listing would
//! show holds that have ended. Every `SELECT` therefore goes through [`on_primary`]. So does
//! the health check, because Pgpool-II takes an empty statement for a read. Other statements, and
//! scripts of several, already count as writes.

/// Gives a `SELECT` a locking clause, which Pgpool-II and PgCat take for a write.
///
/// The server does not apply that clause to a `WITH` query. It therefore locks no row, needs no
/// privilege, and does not fail on a standby that the handshake has yet to recognize.
pub fn on_primary(select: &str) -> String {
    format!("WITH result AS ({select}) SELECT * FROM result FOR SHARE")
}
