//! The handshake, which starts a session or resumes it on another connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::Notify;

use super::connection::{Client, Socket};
use super::error::Error;
use super::session_info::SessionInfo;
use super::settings::Settings;
use super::wire::{AUTH_XID, Encoder, OpCode, PING_XID, REQUEST_HEADER_BYTES};
use crate::backend::credentials::TrailingWhitespace;
use crate::backend::ephemeral::transport::{Connected, Protocol};
use crate::protocol::{BackendError, Result};
use crate::url::HostPort;

const PROTOCOL_VERSION: i32 = 0;

pub struct Connector {
    settings: Settings,
    /// The latest connection, whose session the next one resumes.
    previous: Option<Arc<Client>>,
    /// The shortest timeout that any server has given to that session. A server that restarts or is
    /// elected applies the first one, and otherwise the latest one counts.
    shortest_timeout: Duration,
    /// Notified when a server shortens the session.
    pub shortened: Arc<Notify>,
    /// Set before the backend is closed, if the session has nodes that must outlast the connection.
    pub leaves_session_open: Arc<AtomicBool>,
}

impl Connector {
    pub fn new(settings: Settings) -> Self {
        Self {
            shortest_timeout: settings.session_timeout(),
            settings,
            previous: None,
            shortened: Arc::default(),
            leaves_session_open: Arc::default(),
        }
    }

    /// A server that is behind this transaction refuses us, so reads never go back in time.
    fn last_zxid(&self) -> i64 {
        self.previous.as_ref().map_or(0, |client| client.last_zxid.load(SeqCst))
    }

    /// Returns `None` if the previous session has expired.
    async fn open_session(&mut self, socket: &mut Socket) -> Result<Option<SessionInfo>> {
        let resumed =
            self.previous.as_ref().map(|client| client.session.clone()).unwrap_or_default();
        if self.previous.is_none() {
            self.shortest_timeout = self.settings.session_timeout();
        }
        let accepts_read_only_server = false;
        let request = Encoder::default()
            .int(PROTOCOL_VERSION)
            .long(self.last_zxid())
            .int(self.shortest_timeout.as_millis() as i32)
            .long(resumed.id)
            .buffer(resumed.password)
            .boolean(accepts_read_only_server);
        let mut reply = socket.exchange(Encoder::default().buffer(request)).await?;
        let _protocol_version = reply.int()?;
        let Ok(millis @ 1..) = u64::try_from(reply.int()?) else {
            return Ok(None);
        };
        let timeout = Duration::from_millis(millis);
        if self.previous.is_none() {
            self.shortest_timeout = timeout;
        } else if timeout < self.shortest_timeout {
            self.shortest_timeout = timeout;
            self.shortened.notify_one();
        }
        Ok(Some(SessionInfo {
            timeout: self.shortest_timeout,
            id: reply.long()?,
            password: reply.buffer()?,
        }))
    }

    /// An identity belongs to a connection rather than to its session.
    async fn authenticate(socket: &mut Socket, login: Option<&str>) -> Result<()> {
        if let Some(login) = login {
            let unused_type = 0;
            let body = Encoder::default().int(unused_type).buffer("digest").buffer(login);
            let auth = Encoder::default().request(AUTH_XID, OpCode::Auth, &body);
            socket.exchange(auth).await?.reply_header()?.outcome?;
        }
        // A server that enforces authentication rejects the first request after the handshake.
        let ping = Encoder::default().request(PING_XID, OpCode::Ping, &Encoder::default());
        Ok(socket.exchange(ping).await?.reply_header()?.outcome?)
    }
}

#[async_trait]
impl Protocol for Connector {
    type Client = Arc<Client>;

    async fn connect(&mut self, member: &HostPort) -> Result<Connected<Arc<Client>>> {
        // Servers that have lost data never report the expiry: they disconnect because of our zxid.
        self.previous
            .take_if(|client| client.liveness.idle_time() > client.session.timeout);
        let login = self.settings.login().await?;
        loop {
            let mut socket = Socket::new(self.settings.dialer.dial(member, None).await?);
            let Some(session) = self.open_session(&mut socket).await? else {
                self.previous.take().ok_or(Error::SessionExpired)?;
                continue;
            };
            Self::authenticate(&mut socket, login.as_deref()).await?;
            // The server accepts any password, and a wrong one shows only in denied requests.
            if let Some(problem) =
                login.as_deref().and_then(|it| TrailingWhitespace::of(it).describe())
            {
                crate::telemetry::suspicious_password(problem);
            }
            let Connected { client, driver } =
                socket.into_client(member, session, self.last_zxid(), &self.settings);
            self.previous = Some(client.clone());
            let rotation = await_rotation(client.clone(), self.settings.clone(), login);
            let driver = Box::pin(async move {
                tokio::select! {
                    error = driver => error,
                    () = rotation => BackendError::transient("reconnecting with a new password"),
                }
            });
            return Ok(Connected { client, driver });
        }
    }

    async fn close(&self, client: &Arc<Client>) {
        if !self.leaves_session_open.load(SeqCst) {
            let _ = client.call(OpCode::CloseSession, Encoder::default()).await;
        }
    }
}

impl Client {
    /// Raises this connection's request limit to `size` if the server accepts that much, and
    /// returns whether it does.
    ///
    /// A server reveals its limit only by disconnecting, so the test has a session of its own. It
    /// is a ping with padding that the server ignores.
    pub async fn try_raise_limit(&self, settings: &Settings, size: usize) -> Result<bool> {
        let mut connector = Connector::new(settings.clone());
        let mut socket = Socket::new(connector.settings.dialer.dial(&self.member, None).await?);
        connector.open_session(&mut socket).await?.ok_or(Error::SessionExpired)?;
        Connector::authenticate(&mut socket, settings.login().await?.as_deref()).await?;
        let padding = Encoder::zeroes(size - REQUEST_HEADER_BYTES);
        let ping = Encoder::default().request(PING_XID, OpCode::Ping, &padding);
        if socket.exchange(ping).await.is_err() {
            return Ok(false);
        }
        self.max_request_bytes.fetch_max(size, SeqCst);
        let close = Encoder::default().request(1, OpCode::CloseSession, &Encoder::default());
        let _ = socket.exchange(close).await;
        Ok(true)
    }
}

/// Completes when a request is denied after the password has changed.
async fn await_rotation(client: Arc<Client>, settings: Settings, login: Option<String>) {
    loop {
        client.denied.notified().await;
        if settings.login().await.is_ok_and(|current| current != login) {
            return;
        }
    }
}
