//! Keeps reads on the primary, behind a proxy that sends them to replicas.
//!
//! A replica lags, so a listing would show holds that have ended, and the handshake would check the
//! wrong server. Every `SELECT` and `SHOW` therefore goes through [`on_primary`]. A `CALL` already
//! counts as a write, and the procedures refuse to run on a read-only server.

/// Puts a statement that does nothing before a read, so that the query no longer looks like one.
///
/// ProxySQL's usual rules match a query that starts with `SELECT`, and MaxScale sends a query of
/// several statements to the primary. A locking clause would make the read wait for other clients.
pub fn on_primary(read: &str) -> String {
    format!("DO 0; {read}")
}
