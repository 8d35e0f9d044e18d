//! The one address of a server that a connection uses.

use std::io;
use std::net::SocketAddr;

use crate::backend::net::AddressRotation;
use crate::backend::redis::config::ServerConfig;
use crate::url::Address;

pub type Endpoint = Address<TcpEndpoint>;

/// Moves its address to the back of the rotation on drop, because a connection or an attempt that
/// has ended has usually failed.
pub struct TcpEndpoint {
    #[cfg_attr(not(feature = "any-tls"), allow(dead_code))]
    pub host: String,
    pub address: SocketAddr,
    rotation: Option<AddressRotation>,
}

impl Endpoint {
    pub async fn resolve(config: &ServerConfig) -> io::Result<Self> {
        Ok(match &config.address {
            Address::Unix(path) => Self::Unix(path.clone()),
            Address::Tcp(host) => Self::Tcp(TcpEndpoint {
                host: host.host.clone(),
                address: config.rotation.resolve(host).await?,
                rotation: Some(config.rotation.clone()),
            }),
        })
    }

    /// Makes new connections try the host's other addresses first.
    pub fn avoid(&self) {
        if let Self::Tcp(endpoint) = self {
            endpoint.avoid();
        }
    }

    /// Ends the use of an address that works, and leaves it its place in the rotation.
    pub fn release(mut self) {
        if let Self::Tcp(endpoint) = &mut self {
            endpoint.rotation = None;
        }
    }
}

impl TcpEndpoint {
    fn avoid(&self) {
        if let Some(rotation) = &self.rotation {
            rotation.move_to_back(self.address);
        }
    }
}

impl Drop for TcpEndpoint {
    fn drop(&mut self) {
        self.avoid();
    }
}
