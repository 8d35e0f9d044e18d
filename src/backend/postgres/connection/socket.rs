//! A TCP socket that limits how many stalled handshakes a client leaves on a server.
//!
//! Once the server has sent a byte, it has started a process for the connection. If the handshake
//! is then abandoned, the socket is half-closed and counted until that process closes its end.

use std::collections::HashMap;
use std::io::{self, Read};
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::protocol::{BackendError, Result};
use crate::sync::MutexExt;

/// More than one, so that a single lost connection does not block reconnecting.
const MAX_STALLED_PER_ADDRESS: usize = 2;

/// When a stalled handshake stops counting. Behind a load balancer, the address may lead to a new
/// primary while the old one still hangs.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// The server's reply to a TLS request if it accepts.
const TLS_ACCEPTED: u8 = b'S';

#[derive(Clone, Default)]
pub struct StalledSockets(Arc<Mutex<HashMap<SocketAddr, Vec<Stalled>>>>);

struct Stalled {
    /// In non-blocking mode.
    stream: std::net::TcpStream,
    since: Instant,
}

impl StalledSockets {
    fn count(&self, address: SocketAddr) -> usize {
        let mut addresses = self.0.lock_unpoisoned();
        addresses.retain(|_, sockets| {
            sockets.retain(|socket| socket.since.elapsed() < FORGET_AFTER && socket.is_open());
            !sockets.is_empty()
        });
        addresses.get(&address).map_or(0, Vec::len)
    }
}

impl Stalled {
    fn is_open(&self) -> bool {
        const MAX_UNREAD_BYTES: u64 = 1 << 16;
        io::copy(&mut (&self.stream).take(MAX_UNREAD_BYTES), &mut io::sink())
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

/// What is known about a socket that the driver owns.
#[derive(Default)]
pub struct SocketState {
    pub local_port: u16,
    first_byte: OnceLock<u8>,
    is_established: AtomicBool,
}

impl SocketState {
    pub fn is_encrypted(&self) -> bool {
        self.first_byte.get() == Some(&TLS_ACCEPTED)
    }

    pub fn mark_established(&self) {
        self.is_established.store(true, Relaxed);
    }
}

pub struct Socket {
    /// `None` only during `drop`.
    stream: Option<TcpStream>,
    address: SocketAddr,
    state: Arc<SocketState>,
    stalled: StalledSockets,
}

impl Socket {
    pub async fn connect(address: SocketAddr, stalled: &StalledSockets) -> Result<Self> {
        if stalled.count(address) >= MAX_STALLED_PER_ADDRESS {
            return Err(BackendError::transient(
                "earlier connections are still stalled on the server",
            ));
        }
        let failed =
            |error| BackendError::Transient(format!("error connecting to server: {error}"));
        let stream = TcpStream::connect(address).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let state = SocketState {
            local_port: stream.local_addr().map_err(failed)?.port(),
            ..SocketState::default()
        };
        Ok(Self {
            stream: Some(stream),
            address,
            state: Arc::new(state),
            stalled: stalled.clone(),
        })
    }

    pub fn state(&self) -> Arc<SocketState> {
        self.state.clone()
    }

    fn stream(&mut self) -> Pin<&mut TcpStream> {
        Pin::new(
            self.stream
                .as_mut()
                .expect("only `drop` removes the stream"),
        )
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.state.first_byte.get().is_some()
            && !self.state.is_established.load(Relaxed)
            && let Some(Ok(stream)) = self.stream.take().map(TcpStream::into_std)
            && stream.shutdown(Shutdown::Write).is_ok()
        {
            let mut addresses = self.stalled.0.lock_unpoisoned();
            addresses.entry(self.address).or_default().push(Stalled {
                stream,
                since: Instant::now(),
            });
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context,
        buffer: &mut ReadBuf,
    ) -> Poll<io::Result<()>> {
        ready!(self.stream().poll_read(cx, buffer))?;
        if let Some(&byte) = buffer.filled().first() {
            self.state.first_byte.get_or_init(|| byte);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}
