//! Host name resolution that neither delays process exit nor waits for an unreachable address,
//! and Unix sockets.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;

#[cfg(any(feature = "postgres", feature = "mysql"))]
use crate::protocol::Cause;
use crate::runtime::sort_by_key;
use crate::sync::MutexExt;
use crate::url::{Address, HostPort};

/// The head start of each address of a host over the next one.
const ADDRESS_STAGGER: Duration = Duration::from_millis(50);

/// A refusal takes one round trip.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// How many addresses an [`AddressRotation`] remembers.
const MAX_ROTATED_ADDRESSES: usize = 256;

/// Returns all addresses of a host.
pub async fn resolve_all(address: &HostPort) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = address.host.parse() {
        return Ok(vec![SocketAddr::new(ip, address.port)]);
    }
    #[cfg(test)]
    if let Some(addresses) = TEST_HOSTS.lock_unpoisoned().get(&address.host) {
        return Ok(addresses.clone());
    }
    let query = (address.host.clone(), address.port);
    Ok(run_detached(move || query.to_socket_addrs()).await?.collect())
}

/// A resolved address of a SQL server.
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub type Peer = Address<SocketAddr>;

#[cfg(any(feature = "postgres", feature = "mysql"))]
impl Peer {
    /// Classifies a failure to connect. A server that stops removes its socket file.
    pub fn cause_of(&self, error: &io::Error) -> Cause {
        match self {
            Self::Unix(_) if error.kind() == io::ErrorKind::NotFound => Cause::ConnectionRefused,
            _ => Cause::from(error),
        }
    }
}

#[cfg(unix)]
pub async fn connect_unix(path: &Path) -> io::Result<tokio::net::UnixStream> {
    tokio::net::UnixStream::connect(path).await
}

/// Spares callers a conditional: every URL parser has already rejected the path.
#[cfg(not(unix))]
pub async fn connect_unix(_: &Path) -> io::Result<TcpStream> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns whether every address of a host rejects a connection.
pub async fn refuses_connections(host: &Address) -> bool {
    let refuses = async {
        match host {
            Address::Tcp(host) => match resolve_all(host).await {
                Ok(addresses) => connect_to_any(&addresses).await.is_err(),
                Err(_) => false,
            },
            Address::Unix(path) => connect_unix(path).await.is_err(),
        }
    };
    timeout(REFUSAL_TIMEOUT, refuses).await.unwrap_or(false)
}

/// Host names that resolve without DNS.
#[cfg(test)]
pub static TEST_HOSTS: Mutex<std::collections::BTreeMap<String, Vec<SocketAddr>>> =
    Mutex::new(std::collections::BTreeMap::new());

/// The order in which to try a host's addresses. One name can stand for several servers, and a hung
/// server still accepts connections, so a reconnect tries the others first. Clones share the order.
#[derive(Clone, Default)]
pub struct AddressRotation {
    /// The address to try last is at the back.
    moved: Arc<Mutex<VecDeque<SocketAddr>>>,
}

#[allow(dead_code, reason = "each backend uses a subset")]
impl AddressRotation {
    pub fn move_to_back(&self, address: SocketAddr) {
        let mut moved = self.moved.lock_unpoisoned();
        moved.retain(|other| *other != address);
        if moved.len() == MAX_ROTATED_ADDRESSES {
            moved.pop_front();
        }
        moved.push_back(address);
    }

    /// Addresses that were never moved come first, in their given order.
    pub fn sort(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let moved = self.moved.lock_unpoisoned();
        sort_by_key(&mut addresses, |address| {
            moved.iter().position(|other| other == address)
        });
        addresses
    }

    /// Resolves a host. If it has several addresses, returns the first that accepts a connection.
    pub async fn resolve(&self, host: &HostPort) -> io::Result<SocketAddr> {
        match self.sort(resolve_all(host).await?)[..] {
            [only] => Ok(only),
            ref several => connect_to_any(several).await?.peer_addr(),
        }
    }
}

/// Runs a blocking call on its own thread. A runtime waits for its blocking pool when it shuts
/// down, so a hung resolver would delay process exit there.
async fn run_detached<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    thread::Builder::new()
        .name("lockwright-dns".to_owned())
        .spawn(move || drop(sender.send(call())))?;
    result.await.map_err(io::Error::other)?
}

/// Races the addresses. Each starts when an earlier one has failed, or has had its head start.
pub async fn connect_to_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut unstarted = addresses.iter();
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::ErrorKind::NotFound.into();
    loop {
        attempts.extend(unstarted.next().map(TcpStream::connect));
        match timeout(ADDRESS_STAGGER, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => last_error = error,
            Ok(None) => return Err(last_error),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use tokio::net::TcpSocket;

    use super::*;

    #[test]
    fn hung_lookup_does_not_delay_runtime_shutdown() {
        let (finish, finished) = std::sync::mpsc::channel();
        let lookup = run_detached(move || Ok(finished.recv_timeout(Duration::from_secs(20))));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let result = runtime.block_on(async { timeout(Duration::from_millis(50), lookup).await });
        assert!(result.is_err());
        drop(runtime);
        assert!(finish.send(()).is_ok(), "the runtime waited for the lookup");
    }

    #[tokio::test]
    async fn skips_unresponsive_and_refusing_addresses() {
        let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
        let healthy = TcpListener::bind("127.0.0.1:0").unwrap();
        // Bound, but not listening.
        let refusing = TcpSocket::new_v4().unwrap();
        refusing.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addresses = [
            unresponsive.local_addr(),
            refusing.local_addr(),
            healthy.local_addr(),
        ]
        .map(Result::unwrap);

        // A listener stops responding once its backlog is full.
        let mut backlog = Vec::new();
        while let Ok(stream) =
            timeout(Duration::from_millis(200), TcpStream::connect(addresses[0])).await
        {
            backlog.push(stream.unwrap());
        }

        let chosen = timeout(Duration::from_secs(5), connect_to_any(&addresses))
            .await
            .expect("an unresponsive address should not delay the others");
        assert_eq!(chosen.unwrap().peer_addr().unwrap(), addresses[2]);
    }
}
