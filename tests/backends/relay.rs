//! A TCP relay that imitates one behavior of a proxy, or of another server version.

use std::sync::{Arc, Mutex};

use client_support::clients::wait_until_no_locks;
use lockwright::Client;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::Result;

/// Listens on a free port, which it returns, until the runtime shuts down. `serve` receives each
/// client's connection, and a new one to the server.
pub async fn start<F: Future<Output = Result> + Send + 'static>(
    server_port: u16,
    serve: impl Fn(TcpStream, TcpStream) -> F + Send + 'static,
) -> Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let port = listener.local_addr()?.port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            if let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)).await {
                let _ = (client.set_nodelay(true), server.set_nodelay(true));
                tokio::spawn(serve(client, server));
            }
        }
    });
    Ok(port)
}

/// A proxy that can answer a request with an error of its own, instead of forwarding it.
pub struct FailingProxy {
    pub port: u16,
    next_error: Arc<Mutex<Option<Vec<u8>>>>,
}

impl FailingProxy {
    /// Only requests that contain `pattern` can fail.
    pub async fn start(server_port: u16, pattern: &'static str) -> Result<Self> {
        let next_error = Arc::<Mutex<Option<Vec<u8>>>>::default();
        let shared = next_error.clone();
        let port = start(server_port, move |client, server| {
            forward(client, server, pattern, shared.clone())
        });
        Ok(Self {
            port: port.await?,
            next_error,
        })
    }

    pub fn fail_next_request(&self, error: &[u8]) {
        let unused = self.next_error.lock().unwrap().replace(error.to_vec());
        assert_eq!(unused, None, "no request matched the pattern");
    }

    /// Asserts that an acquire and a release both succeed after `error`. `client` uses the proxy.
    pub async fn assert_is_retried(&self, client: &Client, error: &[u8]) -> Result {
        self.fail_next_request(error);
        let guard = client.lock("proxied").await?;
        self.fail_next_request(error);
        guard.unlock().await?;
        wait_until_no_locks(client).await;
        Ok(())
    }
}

async fn forward(
    mut client: TcpStream,
    mut server: TcpStream,
    pattern: &str,
    next_error: Arc<Mutex<Option<Vec<u8>>>>,
) -> Result {
    let (mut request, mut reply) = (vec![0; 65_536], vec![0; 65_536]);
    loop {
        tokio::select! {
            length = client.read(&mut request) => {
                let request = &request[..length?];
                let is_match = String::from_utf8_lossy(request).contains(pattern);
                let error = next_error.lock().unwrap().take_if(|_| is_match);
                match error {
                    _ if request.is_empty() => return Ok(()),
                    Some(error) => client.write_all(&error).await?,
                    None => server.write_all(request).await?,
                }
            }
            length = server.read(&mut reply) => match &reply[..length?] {
                [] => return Ok(()),
                reply => client.write_all(reply).await?,
            },
        }
    }
}
