//! Redlock: a lock is held while a majority of independent Redis servers grants it.
//!
//! This module opens one Redis backend per server, and establishes three invariants:
//!
//! * All clients list the servers in the same order.
//! * A server has one vote, even if several addresses lead to it.
//! * A server votes only after it has been up for one lease. By then, any hold that it lost in a
//!   restart has expired.
//!
//! Start with [`quorum`], which has the algorithm.
//!
//! # A client that cannot reach one server
//!
//! The locks that this client releases stay held on that server until it reconnects or the lease
//! expires. For the other clients:
//!
//! * Waiters pass over that server within 5 s, and may then change order. They never pass over a
//!   lock left by `keep_for`.
//! * A client's first `try_lock` calls fail, for at least 2 s.
//! * If the cut-off client still has the lock in a cache or with `keep_free`, it does not hear of
//!   the waiters at that server. They wait for up to one lease.
//! * If the link comes back, or fails while that client waits, each grant that it cannot use blocks
//!   the lock for up to 5 s.
//!
//! If a server is slow or down, and the release of an `Owner`'s re-entry has not reached a second
//! one, the owner's siblings wait until it arrives, for up to a lease.

mod quorum;

use std::sync::Arc;

use self::quorum::Quorum;
use super::options::BackendOptions;
use super::redis::RedisBackend;
use super::redis::config::{DEFAULT_PORT, ServerConfig};
use crate::error::ConnectError;
use crate::protocol::BackendHandle;
use crate::url::{Address, Transport, Url};

const MIN_SERVERS: usize = 3;

/// Opens the backend, which connects to each server in the background.
pub fn open(
    url: &mut Url,
    options: &BackendOptions,
    transport: Transport,
) -> Result<BackendHandle, ConnectError> {
    // Sorted as written, not as parsed. Changing the order would break mixed-version deployments.
    url.hosts.sort_unstable();
    let has_duplicates = url.hosts.windows(2).any(|pair| pair[0] == pair[1]);
    if has_duplicates || url.hosts.len() < MIN_SERVERS {
        return Err(ConnectError::invalid(format!(
            "invalid Redlock URL: expected three or more distinct servers, \
             as in {}://host1,host2,host3",
            url.scheme
        )));
    }
    let addresses = Address::parse_all_tcp(&url.hosts, DEFAULT_PORT)?;
    let mut config = ServerConfig::direct(addresses[0].clone(), url, options, transport)?;
    config.min_uptime = Some(options.lease);
    config.voters = Some(Arc::default());

    let servers = addresses
        .into_iter()
        .map(|address| RedisBackend::start(config.with_address(address), options));
    Ok(Quorum::open(servers.collect()))
}
