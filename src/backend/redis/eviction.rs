//! What a client does about a server that evicts keys when it is full.
//!
//! | `maxmemory-policy` | The client |
//! |---|---|
//! | `noeviction`, or any without a memory limit | Needs nothing |
//! | `volatile-*`, or hidden | *Pins* the hashes of its locks: they have no expiry while they are held. `connection::sweep` finds those that no release has emptied |
//! | Any other | Is refused at first. If the policy changes later, it logs an error, and treats every grant as contended, so that no cache or idle lock relies on one |
//!
//! Redlock and the Redisson format pin nothing, so they treat `volatile-*` as in the last row.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use super::info::info_field;
use crate::backend::options::BackendOptions;
use crate::error::ConnectError;
use crate::protocol::{BackendError, Result};
use crate::url::{Address, Url};

pub const INFO_MEMORY: &[&str] = &["INFO", "memory"];

/// Which keys a full server evicts.
#[derive(Clone, PartialEq, Debug)]
pub enum Policy {
    Nothing,
    KeysWithExpiry(String),
    AnyKey(String),
    Hidden,
}

impl Policy {
    /// `info` is the reply to [`INFO_MEMORY`]. A service that omits its limit still has one.
    pub fn parse(info: &str) -> Self {
        match info_field(info, "maxmemory_policy") {
            None => Self::Hidden,
            Some("noeviction") => Self::Nothing,
            Some(_) if info_field(info, "maxmemory") == Some("0") => Self::Nothing,
            Some(name) if name.starts_with("volatile") => Self::KeysWithExpiry(name.to_owned()),
            Some(name) => Self::AnyKey(name.to_owned()),
        }
    }

    /// Returns the policy's name if it can evict a held lock.
    pub fn threat(&self, protection: Protection) -> Option<&str> {
        match self {
            Self::KeysWithExpiry(name) if protection == Protection::Nothing => Some(name),
            Self::AnyKey(name) => Some(name),
            _ => None,
        }
    }
}

/// What the connections of one client share.
pub struct Eviction {
    /// The URL option `allow_eviction`.
    is_allowed: bool,
    /// Whether such a policy is still a reason to refuse a connection.
    may_refuse: AtomicBool,
    /// Never cleared, because the pinned keys need the sweep.
    pins_keys: AtomicBool,
    /// How many of the connected servers can evict a held lock, although that is not allowed.
    exposed_servers: AtomicUsize,
}

/// What a client can do where keys with an expiry are evicted.
#[derive(Clone, Copy, PartialEq)]
pub enum Protection {
    Pin,
    Nothing,
}

/// The policy of one connected server.
pub struct PolicyWatch {
    eviction: Arc<Eviction>,
    protection: Protection,
    policy: Policy,
}

impl Eviction {
    pub fn from_url(url: &mut Url, options: &BackendOptions) -> Result<Self, ConnectError> {
        Ok(Self {
            is_allowed: url.take_bool("allow_eviction")?.unwrap_or(false),
            may_refuse: AtomicBool::new(!options.is_secondary),
            pins_keys: AtomicBool::new(false),
            exposed_servers: AtomicUsize::new(0),
        })
    }

    /// Fails if the server can evict a held lock, unless the client is already in use.
    pub fn admit(&self, policy: &Policy, protection: Protection) -> Result<()> {
        match policy.threat(protection) {
            Some(name) if !self.is_allowed && self.may_refuse.load(Relaxed) => {
                Err(BackendError::permanent(format!(
                    "the server can evict held locks, because its maxmemory-policy is {name} (set it \
                     to noeviction, or accept two holders with the URL option allow_eviction=true)"
                )))
            }
            _ => Ok(()),
        }
    }

    /// A later change of the policy must not keep a running client from a cluster's new nodes.
    pub fn on_client_connected(&self) {
        self.may_refuse.store(false, Relaxed);
    }

    pub fn pins_keys(&self) -> bool {
        self.pins_keys.load(Relaxed)
    }

    /// Returns whether a hold can vanish without a message, so that nothing may be kept under it.
    pub fn is_exposed(&self) -> bool {
        self.exposed_servers.load(Relaxed) > 0
    }

    pub fn is_allowed(&self) -> bool {
        self.is_allowed
    }
}

impl PolicyWatch {
    pub fn new(eviction: Arc<Eviction>, protection: Protection) -> Self {
        Self {
            eviction,
            protection,
            policy: Policy::Nothing,
        }
    }

    /// Returns whether the policy has changed.
    pub fn update(&mut self, policy: Policy, server: &Address) -> bool {
        if policy == self.policy {
            return false;
        }
        let needs_pins = matches!(policy, Policy::KeysWithExpiry(_) | Policy::Hidden);
        if needs_pins && self.protection == Protection::Pin {
            self.eviction.pins_keys.store(true, Relaxed);
        }
        if let Some(name) = policy.threat(self.protection).filter(|_| !self.eviction.is_allowed) {
            tracing::error!(
                "{server}: the server can evict held locks, because its maxmemory-policy is {name}, \
                 so caches store nothing (set it to noeviction)"
            );
        }
        self.replace(policy);
        true
    }

    fn replace(&mut self, policy: Policy) {
        let exposes =
            |it: &Policy| it.threat(self.protection).is_some() && !self.eviction.is_allowed;
        let servers = &self.eviction.exposed_servers;
        servers.fetch_add(exposes(&policy).into(), Relaxed);
        servers.fetch_sub(exposes(&self.policy).into(), Relaxed);
        self.policy = policy;
    }
}

impl Drop for PolicyWatch {
    fn drop(&mut self) {
        self.replace(Policy::Nothing);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_counts_only_with_a_limit_that_is_not_known_to_be_absent() {
        let parse = |limit, name| Policy::parse(&format!("{limit}\r\nmaxmemory_policy:{name}\r\n"));
        let name = str::to_owned;
        for limit in ["maxmemory:100", ""] {
            assert_eq!(parse(limit, "noeviction"), Policy::Nothing);
            assert_eq!(
                parse(limit, "volatile-ttl"),
                Policy::KeysWithExpiry(name("volatile-ttl"))
            );
            assert_eq!(
                parse(limit, "allkeys-lfu"),
                Policy::AnyKey(name("allkeys-lfu"))
            );
        }
        assert_eq!(parse("maxmemory:0", "allkeys-lru"), Policy::Nothing);
        assert_eq!(Policy::parse("maxmemory:100\r\n"), Policy::Hidden);
    }
}
