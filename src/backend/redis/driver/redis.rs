//! The driver for the `redis` crate. It uses only the multiplexed connection.

use std::error::Error;
use std::io;
use std::sync::Arc;

use ::redis::aio::MultiplexedConnection;
use ::redis::{
    AsyncConnectionConfig, Cmd, ProtocolVersion, PushInfo, PushKind, RedisConnectionInfo,
    RedisError, Value, from_redis_value,
};
use futures_util::future::AbortHandle;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::unconstrained;
use tokio::time::timeout;

use super::endpoint::{Endpoint, TcpEndpoint};
use super::pubsub::{Message, subscribe_command};
use crate::backend::credentials::Credentials;
use crate::backend::net::connect_unix;
use crate::backend::redis::config::CONNECT_TIMEOUT;
use crate::backend::redis::config::ServerConfig;
use crate::protocol::Strings;
use crate::runtime;

/// How many commands can wait to be written.
const PIPELINE_BUFFER_SIZE: usize = 100_000;

#[derive(Clone)]
pub struct Driver {
    connection: MultiplexedConnection,
    io_task: AbortHandle,
}

pub struct Subscription {
    pushes: mpsc::UnboundedReceiver<PushInfo>,
    io_task: AbortHandle,
    /// Keeps the socket open after the last `Driver` is dropped.
    _connection: MultiplexedConnection,
}

impl Driver {
    pub async fn connect(
        server: &ServerConfig,
        credentials: Option<&Credentials>,
        endpoint: &Endpoint,
        channels: &[&str],
    ) -> Result<(Self, Subscription), String> {
        let info = &connection_info(server, credentials);
        let to_text = |error| io_error_text(&error);
        match endpoint {
            Endpoint::Unix(path) => {
                let stream = connect_unix(path).await;
                Self::handshake(stream.map_err(to_text)?, info, channels).await
            }
            Endpoint::Tcp(endpoint) => {
                let stream = connect_tcp(endpoint).await.map_err(to_text)?;
                #[cfg(feature = "any-tls")]
                if let Some(tls) = &server.tls {
                    let stream = start_tls(stream, tls, endpoint).await.map_err(to_text)?;
                    return Self::handshake(stream, info, channels).await;
                }
                Self::handshake(stream, info, channels).await
            }
        }
    }

    async fn handshake<S>(
        stream: S,
        info: &RedisConnectionInfo,
        channels: &[&str],
    ) -> Result<(Self, Subscription), String>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (sender, pushes) = mpsc::unbounded_channel();
        let config = AsyncConnectionConfig::new()
            // Callers apply their own timeouts.
            .set_response_timeout(None)
            .set_pipeline_buffer_size(PIPELINE_BUFFER_SIZE)
            .set_push_sender(sender);
        let handshake = async {
            let (connection, io) = MultiplexedConnection::new_with_config(info, stream, config)
                .await
                .map_err(error_text)?;
            let io_task = runtime::spawn(io);
            let driver = Self {
                connection: connection.clone(),
                io_task: io_task.clone(),
            };
            let subscription = Subscription {
                pushes,
                io_task,
                _connection: connection,
            };
            if !channels.is_empty() {
                let subscribe = [&[subscribe_command(channels)], channels].concat();
                driver.send(&subscribe.iter().collect()).await?;
            }
            Ok((driver, subscription))
        };
        timeout(CONNECT_TIMEOUT, handshake)
            .await
            .map_err(|_| "connection timed out".to_owned())?
    }

    pub async fn send(&self, command: &Strings) -> Result<Strings, String> {
        // Unconstrained, or tokio could make a busy task yield before the command is queued.
        let value = unconstrained(self.dispatch(command)).await;
        let mut reply = Strings::default();
        flatten(value.map_err(error_text)?, &mut reply)?;
        Ok(reply)
    }

    async fn dispatch(&self, command: &Strings) -> Result<Value, RedisError> {
        let mut connection = self.connection.clone();
        let channels = || command.iter().skip(1).collect::<Vec<_>>();
        match command.get(0).unwrap_or_default() {
            // These get one reply per channel, which only the dedicated methods expect.
            "SUBSCRIBE" => Box::pin(connection.subscribe(channels())).await?,
            "PSUBSCRIBE" => Box::pin(connection.psubscribe(channels())).await?,
            "UNSUBSCRIBE" => Box::pin(connection.unsubscribe(channels())).await?,
            // The crate discards this confirmation, so the reply to a `HELLO` takes its place.
            "SUNSUBSCRIBE" => {
                let mut pipeline = ::redis::pipe();
                pipeline.cmd("SUNSUBSCRIBE").arg(channels());
                pipeline.cmd("HELLO").arg(3);
                let replies = Box::pin(connection.send_packed_commands(&pipeline, 0, 1)).await;
                // After a refusal, only closing the socket ends the subscription.
                let outcome = replies.and_then(|it| Value::Array(it).extract_error());
                outcome.inspect_err(|_| self.close())?;
            }
            _ => {
                let mut packed = Cmd::with_capacity(command.len(), command.concat().len());
                for argument in command.iter() {
                    packed.arg(argument);
                }
                return connection.send_packed_command(&packed).await;
            }
        }
        Ok(Value::Okay)
    }

    pub fn close(&self) {
        self.io_task.abort();
    }
}

impl Subscription {
    /// Returns the reply at which the driver has closed the connection. This one never does.
    pub fn refusal(&self) -> Option<&str> {
        None
    }

    /// Returns the next message, or `None` if the connection was lost.
    pub async fn next(&mut self) -> Option<Message> {
        loop {
            let mut push = self.pushes.recv().await?;
            match push.kind {
                PushKind::Message | PushKind::PMessage | PushKind::SMessage => {
                    let payload = from_redis_value(push.data.pop()?).unwrap_or_default();
                    let channel = from_redis_value(push.data.pop()?).unwrap_or_default();
                    return Some(Message::new(channel, payload));
                }
                PushKind::Disconnection => return None,
                _ => {}
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.io_task.abort();
    }
}

async fn connect_tcp(endpoint: &TcpEndpoint) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(endpoint.address).await?;
    // Nagle's algorithm would delay a command until the previous one is acknowledged.
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[cfg(feature = "any-tls")]
async fn start_tls(
    stream: TcpStream,
    tls: &crate::tls::TlsOptions,
    endpoint: &TcpEndpoint,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let name = tls.server_name(&endpoint.host).to_owned();
    let name = name.try_into().map_err(io::Error::other)?;
    let config = tls.client_config().map_err(io::Error::other)?;
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

fn connection_info(
    server: &ServerConfig,
    credentials: Option<&Credentials>,
) -> RedisConnectionInfo {
    let mut info = RedisConnectionInfo::default()
        .set_protocol(ProtocolVersion::RESP3)
        .set_db(server.database.unwrap_or(0).into())
        // CLIENT SETINFO would need another ACL permission.
        .set_skip_set_lib_name();
    if let Some(user) = credentials.and_then(|it| it.user.as_ref()) {
        info = info.set_username(user);
    }
    if let Some(credentials) = credentials {
        info = info.set_password(&credentials.password);
    }
    info
}

fn flatten(value: Value, reply: &mut Strings) -> Result<(), String> {
    match value {
        Value::Array(values) | Value::Set(values) => {
            for value in values {
                flatten(value, reply)?;
            }
        }
        Value::Map(pairs) => {
            for (key, value) in pairs {
                flatten(key, reply)?;
                flatten(value, reply)?;
            }
        }
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => reply.push(&text),
        Value::BulkString(bytes) => reply.push_bytes(&bytes),
        Value::Int(number) => reply.push_integer(number),
        Value::Okay => reply.push("OK"),
        Value::ServerError(error) => return Err(error_text(error.into())),
        _ => reply.push(""),
    }
    Ok(())
}

/// Formats an error as fred does, so that one classifier serves both drivers.
fn error_text(error: RedisError) -> String {
    if let Some(code) = error.code() {
        return format!("{code} {}", error.detail().unwrap_or_default());
    }
    error
        .source()
        .and_then(|source| source.downcast_ref::<Arc<dyn Error + Send + Sync>>())
        .and_then(|source| source.downcast_ref())
        .map_or_else(|| error.to_string(), io_error_text)
}

fn io_error_text(error: &io::Error) -> String {
    format!("{error:?}")
}
