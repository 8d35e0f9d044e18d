//! Three independent Redis servers that can vote in a Redlock quorum as soon as they have started.

use super::proxy::Proxy;
use super::server::Server;

/// A server votes only after one lease of uptime, so each is behind a proxy that overstates it.
pub struct Quorum {
    proxies: [Proxy; 3],
    _servers: Box<[Server]>,
}

impl Quorum {
    pub fn start() -> Self {
        let servers: [Server; 3] = std::array::from_fn(|_| Server::start());
        let mut proxies = servers.each_ref().map(aged_proxy);
        proxies.sort_by_key(voting_order);
        Self {
            proxies,
            _servers: servers.into(),
        }
    }

    /// Lists the servers in voting order.
    pub fn url(&self) -> String {
        let address = |proxy: &Proxy| format!("127.0.0.1:{}", proxy.port());
        format!(
            "redlock://{}",
            self.proxies.each_ref().map(address).join(",")
        )
    }
}

/// Clients sort the servers by their addresses as text.
pub fn voting_order(proxy: &Proxy) -> String {
    proxy.port().to_string()
}

/// Returns a proxy through which `server` can vote at once.
pub fn aged_proxy(server: &Server) -> Proxy {
    let proxy = Proxy::to(server.port());
    proxy.fake_uptime(true);
    proxy
}
