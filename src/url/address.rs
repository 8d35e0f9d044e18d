//! Where a server listens: on TCP, or on a Unix socket.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use super::HostPort;
use crate::error::ConnectError;

/// `T` is the TCP address: as a URL names it by default, or else as it was resolved.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Address<T = HostPort> {
    Tcp(T),
    /// Every parser rejects it on a system without Unix sockets.
    Unix(Arc<Path>),
}

impl Address {
    /// Parses the absolute path of a socket, or else a [`HostPort`].
    pub fn parse(text: &str, default_port: u16) -> Result<Self, ConnectError> {
        if !text.starts_with('/') {
            return HostPort::parse(text, default_port).map(Self::Tcp);
        }
        check_socket_path(text)?;
        Ok(Self::Unix(Path::new(text).into()))
    }

    /// Parses hosts that must each be a [`HostPort`].
    #[cfg(feature = "driver")]
    pub fn parse_all_tcp(hosts: &[String], default_port: u16) -> Result<Vec<Self>, ConnectError> {
        let parse = |host: &String| HostPort::parse(host, default_port).map(Self::Tcp);
        hosts.iter().map(parse).collect()
    }

    /// Returns the name for a driver, and for checking a certificate.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub fn host_name(&self) -> &str {
        match self {
            Self::Tcp(address) => &address.host,
            Self::Unix(_) => "localhost",
        }
    }
}

#[cfg(unix)]
fn check_socket_path(path: &str) -> Result<(), ConnectError> {
    std::os::unix::net::SocketAddr::from_pathname(path).map(drop).map_err(|_| {
        ConnectError::invalid(
            "invalid Unix socket in the URL: expected a path of at most about 100 bytes, without NUL",
        )
    })
}

#[cfg(not(unix))]
fn check_socket_path(_: &str) -> Result<(), ConnectError> {
    Err(ConnectError::invalid(
        "Unix sockets are not supported on this system (name a TCP host in the URL, such as localhost)",
    ))
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "{address}"),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}
