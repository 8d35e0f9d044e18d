//! Host name resolution that neither delays process exit nor waits for an unreachable address.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::thread;

use futures_util::future::select_ok;
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use crate::url::HostPort;

/// Resolves a host. If it has several addresses, returns the first that accepts a connection.
#[cfg_attr(not(feature = "driver"), allow(dead_code))]
pub async fn resolve(address: &HostPort) -> io::Result<SocketAddr> {
    first_reachable(&resolve_all(address).await?).await
}

/// Returns all addresses of a host.
pub async fn resolve_all(address: &HostPort) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = address.host.parse() {
        return Ok(vec![SocketAddr::new(ip, address.port)]);
    }
    let query = (address.host.clone(), address.port);
    Ok(run_detached(move || query.to_socket_addrs())
        .await?
        .collect())
}

/// The address of the previous connection. One name can stand for several servers, and a hung
/// server still accepts connections, so a reconnect tries the others first.
#[derive(Clone, Default)]
#[allow(dead_code, reason = "Redis and PostgreSQL do not use it")]
pub struct LastAddress(Option<SocketAddr>);

#[allow(dead_code, reason = "Redis and PostgreSQL do not use it")]
impl LastAddress {
    pub fn set(&mut self, address: SocketAddr) {
        self.0 = Some(address);
    }

    pub fn move_to_back(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        addresses.sort_by_key(|address| Some(*address) == self.0);
        addresses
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

async fn first_reachable(candidates: &[SocketAddr]) -> io::Result<SocketAddr> {
    match candidates {
        [] => Err(io::ErrorKind::NotFound.into()),
        [only] => Ok(*only),
        _ => {
            let attempts = candidates
                .iter()
                .map(|address| Box::pin(TcpStream::connect(address)));
            let (stream, _) = select_ok(attempts).await?;
            stream.peer_addr()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use tokio::net::TcpSocket;
    use tokio::time::timeout;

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

        let chosen = timeout(Duration::from_secs(5), first_reachable(&addresses))
            .await
            .expect("an unresponsive address should not delay the others");
        assert_eq!(chosen.unwrap(), addresses[2]);
    }
}
