//! The URLs that error messages suggest.
//!
//! A suggestion keeps the backend and the TLS setting of the user's URL. Another backend would not
//! exclude the existing clients, and dropping TLS would expose the password.

use crate::error::ConnectError;
use crate::url::{BackendKind, Transport, Url};

#[derive(Clone, Copy)]
pub struct Advice(BackendKind);

impl Advice {
    pub fn for_url(url: &Url) -> Result<Self, ConnectError> {
        BackendKind::from_scheme(&url.scheme).map(Self)
    }

    /// Returns the scheme without a topology suffix.
    pub fn scheme(self) -> &'static str {
        match self.0 {
            BackendKind::Redisson(_, Transport::Tls) => "redissons",
            BackendKind::Redisson(..) => "redisson",
            BackendKind::Redlock(Transport::Tls) => "redlocks",
            BackendKind::Redlock(_) => "redlock",
            BackendKind::Redis(_, Transport::Tls) => "rediss",
            _ => "redis",
        }
    }

    pub fn for_standalone_server(self) -> String {
        format!("use {}://host", self.scheme())
    }

    pub fn for_sentinel(self) -> String {
        match self.0 {
            BackendKind::Redlock(_) => "Redlock needs standalone servers".to_owned(),
            _ => format!("use {}-sentinel://host/group", self.scheme()),
        }
    }

    pub fn for_cluster_node(self) -> String {
        match self.0 {
            BackendKind::Redlock(_) => "Redlock needs standalone servers".to_owned(),
            _ => format!("use {}-cluster://host", self.scheme()),
        }
    }

    pub fn for_several_hosts(self) -> String {
        let scheme = self.scheme();
        format!("use {scheme}-cluster:// or {scheme}-sentinel://")
    }
}
