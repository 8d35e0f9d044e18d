//! A TCP or Unix socket that is added to [`StalledSockets`] if its handshake is abandoned.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;

use super::stalled::{Admission, StalledSockets};
use crate::backend::net::{self, Peer};
use crate::protocol::{BackendError, Result};

/// The idle time before TCP keepalive checks that the peer still knows the connection.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(15);

/// The protocol's `SSLRequest` message.
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// The server's reply to a TLS request if it accepts.
const TLS_ACCEPTED: u8 = b'S';

/// What is known about a socket that the driver owns.
#[derive(Default)]
pub struct SocketState {
    /// `None` for a Unix socket.
    pub local_port: Option<u16>,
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

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {
    fn local_port(&self) -> io::Result<Option<u16>>;

    /// Detaches the stream from the runtime. It stays in non-blocking mode.
    fn detach(self: Box<Self>) -> io::Result<socket2::Socket>;
}

impl Stream for TcpStream {
    fn local_port(&self) -> io::Result<Option<u16>> {
        Ok(Some(self.local_addr()?.port()))
    }

    fn detach(self: Box<Self>) -> io::Result<socket2::Socket> {
        Ok(self.into_std()?.into())
    }
}

#[cfg(unix)]
impl Stream for tokio::net::UnixStream {
    fn local_port(&self) -> io::Result<Option<u16>> {
        Ok(None)
    }

    fn detach(self: Box<Self>) -> io::Result<socket2::Socket> {
        Ok(std::os::fd::OwnedFd::from(self.into_std()?).into())
    }
}

pub struct Socket {
    /// `None` only during `drop`.
    stream: Option<Box<dyn Stream>>,
    address: Peer,
    state: Arc<SocketState>,
    stalled: StalledSockets,
}

impl Socket {
    pub async fn connect(address: &Peer, stalled: &StalledSockets) -> Result<Self> {
        let failed = |error: io::Error| {
            BackendError::transient(format!("error connecting to server: {error}"))
                .with_cause(address.cause_of(&error))
        };
        match stalled.admission(address) {
            Admission::Allowed => {}
            Admission::IfResponsive => await_response(address).await.map_err(failed)?,
            Admission::Denied => {
                return Err(BackendError::transient(
                    "earlier connections are still stalled on the server",
                ));
            }
        }
        let stream = open(address).await.map_err(failed)?;
        let state = SocketState {
            local_port: stream.local_port().map_err(failed)?,
            ..SocketState::default()
        };
        Ok(Self {
            stream: Some(stream),
            address: address.clone(),
            state: Arc::new(state),
            stalled: stalled.clone(),
        })
    }

    pub fn state(&self) -> Arc<SocketState> {
        self.state.clone()
    }

    fn stream(&mut self) -> Pin<&mut Box<dyn Stream>> {
        Pin::new(self.stream.as_mut().expect("only `drop` removes the stream"))
    }
}

async fn open(address: &Peer) -> io::Result<Box<dyn Stream>> {
    match address {
        Peer::Tcp(address) => {
            let stream = TcpStream::connect(address).await?;
            SockRef::from(&stream)
                .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_AFTER))?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream))
        }
        Peer::Unix(path) => Ok(Box::new(net::connect_unix(path).await?)),
    }
}

/// Waits for the reply to a TLS request, which the server sends without starting a session.
async fn await_response(address: &Peer) -> io::Result<()> {
    let mut stream = open(address).await?;
    stream.write_all(&TLS_REQUEST).await?;
    stream.read_u8().await.map(drop)
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.state.is_established.load(Relaxed) {
            self.stalled.clear(&self.address);
        } else if let Some(Ok(stream)) = self.stream.take().map(Stream::detach) {
            let has_replied = self.state.first_byte.get().is_some();
            self.stalled.add(self.address.clone(), stream, has_replied);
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
