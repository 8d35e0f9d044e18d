//! One authenticated connection to one server.

use std::future::poll_fn;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio_postgres::AsyncMessage;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;

use super::recovery::{ObservedTls, Recovery};
use super::socket::{Socket, SocketState};
use crate::backend::credentials::TrailingWhitespace;
use crate::backend::postgres::config::Config;
use crate::backend::postgres::error::{StartupError, classify};
use crate::backend::postgres::events::EventSink;
use crate::backend::postgres::executor::Executor;
use crate::backend::postgres::keys::unescape;
use crate::protocol::{BackendError, Result};

/// What the handshake found out.
#[derive(Clone, Copy)]
pub struct SessionInfo {
    /// Whether the server sees this client's own socket. If not, a pooler may drop notifications.
    pub is_direct: bool,
    /// Whether a pooler may give the session to other applications between statements. The client
    /// then does not listen.
    pub is_shared: bool,
    /// Whether a statement may be sent before the previous one has finished.
    pub is_pipelined: bool,
    pub is_unix_socket: bool,
    pub is_encrypted: bool,
    /// Whether a TLS handshake checks the server's certificate.
    pub verifies_server: bool,
}

pub struct Session {
    pub executor: Executor,
    /// Performs the socket's I/O and forwards notifications, until the connection fails.
    pub io: BoxFuture<'static, BackendError>,
    pub recovery: Recovery,
    pub socket: Arc<SocketState>,
}

impl Session {
    /// Negotiates TLS and authenticates. Credentials are read anew, to pick up rotated ones.
    #[cfg_attr(not(feature = "any-tls"), allow(unused_variables))]
    pub async fn start(
        socket: Socket,
        host: &str,
        ssl_mode: SslMode,
        config: &Config,
        events: EventSink,
    ) -> Result<Self, StartupError> {
        let mut startup = config.startup.clone();
        startup.ssl_mode(ssl_mode);
        let mut whitespace = TrailingWhitespace::default();
        if let Some(source) = &config.password {
            let credentials = source.credentials(None).await?;
            if let Some(user) = credentials.user {
                startup.user(user);
            }
            whitespace = TrailingWhitespace::of(&credentials.password);
            startup.password(credentials.password);
        }
        #[cfg(feature = "any-tls")]
        let tls = {
            use tokio_postgres::tls::MakeTlsConnect;
            let options = &config.encryption.tls;
            let tls = options
                .client_config()
                .map_err(|error| BackendError::permanent(error.to_string()))?;
            let mut factory = tokio_postgres_rustls::MakeRustlsConnect::new(tls);
            MakeTlsConnect::<Socket>::make_tls_connect(&mut factory, options.server_name(host))
                .map_err(|error| BackendError::permanent(error.to_string()))?
        };
        #[cfg(not(feature = "any-tls"))]
        let tls = tokio_postgres::NoTls;

        let state = socket.state();
        let recovery = Recovery::default();
        let login = startup.connect_raw(recovery.observe(socket, ssl_mode), ObservedTls(tls));
        let (client, mut connection) = login.await.map_err(|error| {
            // Poolers have their own codes for a wrong password, so only rule out the database.
            let may_concern_password =
                error.code().is_some_and(|code| *code != SqlState::INVALID_CATALOG_NAME);
            let mut failure = StartupError::from(error);
            if may_concern_password {
                failure.error = whitespace.explain(failure.error);
            }
            failure
        })?;
        let io = async move {
            loop {
                match poll_fn(|cx| connection.poll_message(cx)).await {
                    Some(Ok(AsyncMessage::Notification(message))) => {
                        events.forward(&unescape(message.payload()))
                    }
                    Some(Ok(_)) => {}
                    Some(Err(error)) => return classify(error),
                    None => return BackendError::transient("connection lost"),
                }
            }
        };
        Ok(Self {
            executor: Executor::new(client, &config.client_id),
            io: Box::pin(io),
            recovery,
            socket: state,
        })
    }
}
