//! The driver for the `fred` crate. It uses only fred's codec and socket handling.
//!
//! fred mistakes an array reply that starts with `message` or `subscribe` for a pub/sub frame, and
//! then matches all later replies to the wrong commands. A script must therefore never return user
//! data as its first element.
//!
//! fred spawns its I/O task itself, so that task cannot leave a blocked worker. The connection is
//! abandoned instead, and its replacement runs on the background thread.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ::fred::bytes::Bytes;
use ::fred::clients::Client;
use ::fred::error::Error;
use ::fred::interfaces::{
    AuthInterface, ClientLike, EventInterface, MetricsInterface, PubsubInterface,
};
use ::fred::types::Resp3Frame;
use ::fred::types::config::{self, Config, ConnectionConfig, PerformanceConfig, TcpConfig};
use ::fred::types::{ClusterHash, ConnectHandle, CustomCommand, RespVersion, Value};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, select};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::{AbortHandle, unconstrained};
use tokio::time::timeout;

use super::endpoint::{Endpoint, TcpEndpoint};
use super::pubsub::{Message, subscribe_command};
use super::relay::Relay;
use crate::backend::credentials::Credentials;
use crate::backend::redis::config::CONNECT_TIMEOUT;
use crate::backend::redis::config::ServerConfig;
use crate::protocol::Strings;
use crate::runtime::{self, Stall};

/// The slots in each of fred's broadcast channels. The [`Relay`] takes a message as it arrives.
const BROADCAST_CAPACITY: usize = 4;

/// For how many checks of the stall monitor, after the first, the I/O task may ignore its commands.
const MAX_IGNORED_CHECKS: usize = 2;

/// How often a stall must be confirmed before a connection is abandoned.
const MIN_CONFIRMATIONS: u32 = 3;
/// The same during a handshake, in which a healthy I/O task takes no commands either.
const MIN_CONFIRMATIONS_IN_HANDSHAKE: u32 = 10;

#[derive(Clone)]
pub struct Driver {
    client: Client,
    io_task: AbortHandle,
    changes: watch::Sender<SubscriptionChanges>,
    runtime: Handle,
    commands: Arc<Commands>,
}

#[derive(Default)]
struct Commands {
    submitted: AtomicUsize,
    /// Fails the commands that a stranded I/O task holds.
    abandoned: Notify,
}

/// A refused subscription gets one more reply than fred expects, which shifts all later replies to
/// the wrong commands. A reply is therefore trusted only once all earlier changes have succeeded.
#[derive(Default)]
struct SubscriptionChanges {
    next_id: u64,
    /// In ascending order.
    pending: Vec<u64>,
    has_failed: bool,
}

pub struct Subscription {
    messages: Relay<::fred::types::Message>,
    io_task: ConnectHandle,
    /// Completes if the I/O task is stuck behind a blocked worker.
    stranded: BoxFuture<'static, ()>,
    /// The error with which the I/O task has ended.
    failure: Option<Error>,
}

impl Driver {
    pub async fn connect(
        server: &ServerConfig,
        credentials: Option<&Credentials>,
        endpoint: &Endpoint,
        channels: &[&str],
    ) -> Result<(Self, Subscription), String> {
        let client = build_client(server, credentials, endpoint)?;
        // Not `Client::init`, which would leak the task if this future were cancelled.
        let (messages, commands) = (Relay::new(client.message_rx()), Arc::<Commands>::default());
        let stalls = runtime::watch_stalls();
        let (io_task, stranded) = if stalls.borrow().is_some() {
            let _runtime = runtime::background().enter();
            (client.connect(), pending().boxed())
        } else {
            let stranded = abandon_if_stranded(client.clone(), commands.clone(), stalls);
            (client.connect(), stranded.boxed())
        };
        let mut subscription = Subscription {
            messages,
            io_task,
            stranded,
            failure: None,
        };
        let driver = Self {
            client,
            io_task: subscription.io_task.abort_handle(),
            changes: watch::Sender::default(),
            runtime: Handle::current(),
            commands,
        };
        let handshake = async {
            match server.exit {
                // Releases need no RESP3, which would cost a round trip.
                Some(_) => driver.client.wait_for_connect().await,
                None => driver.handshake(channels).await,
            }
        };
        tokio::select! {
            // Boxed, or this would get a copy of fred's code for opening a connection.
            result = handshake.boxed() => result.map_err(error_text)?,
            () = &mut subscription.stranded => return Err("connection lost".to_owned()),
            result = &mut subscription.io_task => {
                return Err(match result {
                    Ok(Err(error)) => error_text(error),
                    _ => "the server closed the connection".to_owned(),
                });
            }
        }
        Ok((driver, subscription))
    }

    async fn handshake(&self, channels: &[&str]) -> Result<(), Error> {
        self.client.hello(RespVersion::RESP3, None, None).await?;
        if channels.is_empty() {
            return Ok(());
        }
        self.change_subscription(subscribe_command(channels), channels).await
    }

    /// fred does not wait for the reply to a subscription command, and delivers an error to the
    /// next command instead. A pipelined `HELLO` is there to receive it.
    fn change_subscription<'a>(
        &'a self,
        command: &'a str,
        channels: &'a [&'a str],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let pipeline = self.client.pipeline();
            let channels = channels.to_vec();
            let () = match command {
                "SUBSCRIBE" => pipeline.subscribe(channels).await?,
                "PSUBSCRIBE" => pipeline.psubscribe(channels).await?,
                "SUNSUBSCRIBE" => pipeline.sunsubscribe(channels).await?,
                _ => pipeline.unsubscribe(channels).await?,
            };
            let hello = CustomCommand::new("HELLO", ClusterHash::Random, false);
            let () = pipeline.custom(hello, vec!["3"]).await?;
            pipeline.last::<Value>().await.map(drop)
        })
    }

    pub async fn send(&self, command: &Strings) -> Result<Strings, String> {
        self.commands.submitted.fetch_add(1, Relaxed);
        // Not `select!`, which would not send the command once the task's budget is exhausted.
        let abandoned = pin!(self.commands.abandoned.notified());
        match select(pin!(self.dispatch(command)), abandoned).await {
            Either::Left((reply, _)) => reply,
            Either::Right(_) => Err("connection lost".to_owned()),
        }
    }

    async fn dispatch(&self, command: &Strings) -> Result<Strings, String> {
        let name = command.get(0).unwrap_or_default();
        // fred treats the confirmation of SSUBSCRIBE as an ordinary reply.
        if name.ends_with("SUBSCRIBE") && name != "SSUBSCRIBE" {
            let channels: Vec<_> = command.iter().skip(1).collect();
            self.send_tracked_change(name, &channels)
                .await
                .map_err(|_| "connection lost")??;
            return Ok(Strings::default());
        }
        let custom = match name {
            "EVALSHA" => CustomCommand::new_static("EVALSHA", ClusterHash::Random, false),
            _ => CustomCommand::new(name, ClusterHash::Random, false),
        };
        // Slices of one buffer save two allocations per argument.
        let mut buffer = Bytes::copy_from_slice(&command.concat().as_bytes()[name.len()..]);
        let slice = |arg: &str| Value::Bytes(buffer.split_to(arg.len()));
        let args: Vec<_> = command.iter().skip(1).map(slice).collect();
        let reply = self.client.custom_raw(custom, args).await;
        self.confirm_earlier_changes().await?;
        let mut lines = Strings::default();
        flatten(reply.map_err(error_text)?, &mut lines)?;
        Ok(lines)
    }

    /// Changes the subscription, and records the outcome even if the caller is cancelled.
    fn send_tracked_change(
        &self,
        command: &str,
        channels: &[&str],
    ) -> oneshot::Receiver<Result<(), String>> {
        let mut id = 0;
        self.changes.send_modify(|changes| {
            id = changes.next_id;
            changes.next_id += 1;
            changes.pending.push(id);
        });
        let (driver, command) = (self.clone(), command.to_owned());
        let channels: Vec<_> = channels.iter().map(ToString::to_string).collect();
        let (sender, outcome) = oneshot::channel();
        let mut change = unconstrained(async move {
            let channels: Vec<_> = channels.iter().map(String::as_str).collect();
            let result = driver.change_subscription(&command, &channels).await;
            driver.changes.send_modify(|changes| {
                changes.pending.retain(|it| *it != id);
                changes.has_failed |= result.is_err();
            });
            if result.is_err() {
                driver.close();
            }
            let _ = sender.send(result.map_err(error_text));
        })
        .boxed();
        if (&mut change).now_or_never().is_none() {
            // The timeout ends the task if the socket closes without a reply.
            let _runtime = self.runtime.enter();
            runtime::spawn(async { timeout(CONNECT_TIMEOUT, change).await });
        }
        outcome
    }

    async fn confirm_earlier_changes(&self) -> Result<(), String> {
        let next_id = self.changes.borrow().next_id;
        if next_id == 0 {
            return Ok(());
        }
        let is_settled = |changes: &SubscriptionChanges| {
            changes.has_failed || changes.pending.first().is_none_or(|id| *id >= next_id)
        };
        match self.changes.subscribe().wait_for(is_settled).boxed().await {
            Ok(changes) if !changes.has_failed => Ok(()),
            _ => Err("connection lost".to_owned()),
        }
    }

    pub fn close(&self) {
        self.io_task.abort();
    }
}

impl Subscription {
    /// Returns the next message, or `None` if the connection or a message was lost.
    pub async fn next(&mut self) -> Option<Message> {
        let message = tokio::select! {
            message = self.messages.next() => message?,
            result = &mut self.io_task => {
                self.failure = result.ok().and_then(Result::err);
                return None;
            }
            () = &mut self.stranded => return None,
        };
        let payload = message.value.into_string().unwrap_or_default();
        Some(Message::new(message.channel.to_string(), payload))
    }

    /// Returns the `CLUSTERDOWN` reply at which fred has closed the connection. The command that
    /// caused it gets no reason.
    pub fn refusal(&self) -> Option<&str> {
        Some(self.failure.as_ref()?.details()).filter(|text| text.starts_with("CLUSTERDOWN"))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        // Dropping a fred client neither stops its task nor closes its socket.
        self.io_task.abort();
    }
}

/// Returns once the I/O task has left commands waiting, and taken none, while a worker is blocked.
///
/// If every other worker is busy, the task may only be waiting for its turn. The response timeout
/// then decides.
async fn abandon_if_stranded(
    client: Client,
    commands: Arc<Commands>,
    mut stalls: watch::Receiver<Option<Stall>>,
) {
    let (mut taken_before, mut ignored_checks) = (None, 0);
    loop {
        if stalls.changed().await.is_err() {
            return pending().await;
        }
        let waiting = client.command_queue_len();
        let taken = commands.submitted.load(Relaxed).wrapping_sub(waiting);
        let stall = *stalls.borrow();
        let taken = (stall.is_some() && waiting > 0).then_some(taken);
        let is_stuck = taken.is_some() && taken == taken_before;
        ignored_checks = if is_stuck { ignored_checks + 1 } else { 0 };
        taken_before = taken;
        let required = if client.is_connected() {
            MIN_CONFIRMATIONS
        } else {
            MIN_CONFIRMATIONS_IN_HANDSHAKE
        };
        if ignored_checks >= MAX_IGNORED_CHECKS
            && stall.is_some_and(|stall| stall.confirmations >= required)
        {
            break;
        }
    }
    tracing::warn!(
        "a runtime worker has stopped while another is idle, so the connection moves to a \
         background thread (if a task blocks, run it through `with_blocking` or `spawn_blocking`)"
    );
    commands.abandoned.notify_waiters();
}

fn build_client(
    server: &ServerConfig,
    credentials: Option<&Credentials>,
    endpoint: &Endpoint,
) -> Result<Client, String> {
    #[cfg(feature = "any-tls")]
    let tls = server
        .tls
        .as_ref()
        .map(|tls| tls.client_config())
        .transpose()
        .map_err(|error| error.to_string())?;
    // With RESP3, fred sends the password in HELLO, and a server without HELLO echoes it in its
    // error. With RESP2 and no password, fred sends PING, which the ACL may deny.
    let version = if credentials.is_some() {
        RespVersion::RESP2
    } else {
        RespVersion::RESP3
    };
    let config = Config {
        server: target(server, endpoint),
        username: credentials.and_then(|it| it.user.clone()),
        password: credentials.map(|it| it.password.clone()),
        database: server.database,
        version,
        #[cfg(feature = "any-tls")]
        tls: tls.map(|tls| config::TlsConnector::from(tls).into()),
        ..Config::default()
    };
    // No command timeout: callers have their own, and a second timer per command is not free.
    let performance = PerformanceConfig {
        broadcast_channel_capacity: BROADCAST_CAPACITY,
        ..PerformanceConfig::default()
    };
    let connection = ConnectionConfig {
        connection_timeout: CONNECT_TIMEOUT,
        internal_command_timeout: CONNECT_TIMEOUT,
        // A second attempt would run a script twice if only its reply was lost.
        max_command_attempts: 1,
        // Nagle's algorithm would delay a command until the previous one is acknowledged.
        tcp: TcpConfig {
            nodelay: Some(true),
            ..TcpConfig::default()
        },
        ..ConnectionConfig::default()
    };
    Ok(Client::new(
        config,
        Some(performance),
        Some(connection),
        None,
    ))
}

fn target(settings: &ServerConfig, endpoint: &Endpoint) -> config::ServerConfig {
    match endpoint {
        #[cfg(unix)]
        Endpoint::Unix(path) => config::ServerConfig::Unix {
            path: path.to_path_buf(),
        },
        #[cfg(not(unix))]
        Endpoint::Unix(_) => unreachable!("the URL was rejected on this system"),
        Endpoint::Tcp(endpoint) => tcp_target(settings, endpoint),
    }
}

#[cfg_attr(not(feature = "any-tls"), allow(unused_variables))]
fn tcp_target(settings: &ServerConfig, endpoint: &TcpEndpoint) -> config::ServerConfig {
    // Not a struct literal: the fields depend on fred's features, which an application can enable.
    let server = config::Server::new(endpoint.address.ip().to_string(), endpoint.address.port());
    #[cfg(feature = "any-tls")]
    let server = config::Server {
        tls_server_name: settings.tls.as_ref().map(|tls| tls.server_name(&endpoint.host).into()),
        ..server
    };
    config::ServerConfig::Centralized { server }
}

fn flatten(frame: Resp3Frame, lines: &mut Strings) -> Result<(), String> {
    match frame {
        Resp3Frame::BlobString { data, .. }
        | Resp3Frame::SimpleString { data, .. }
        | Resp3Frame::VerbatimString { data, .. } => lines.push_bytes(&data),
        Resp3Frame::Array { data, .. } => {
            for frame in data {
                flatten(frame, lines)?;
            }
        }
        Resp3Frame::Map { data, .. } => {
            for (key, value) in data {
                flatten(key, lines)?;
                flatten(value, lines)?;
            }
        }
        Resp3Frame::Set { data, .. } => {
            for frame in data {
                flatten(frame, lines)?;
            }
        }
        Resp3Frame::SimpleError { data, .. } => return Err(data.to_string()),
        Resp3Frame::BlobError { data, .. } => return Err(String::from_utf8_lossy(&data).into()),
        Resp3Frame::Number { data, .. } => lines.push_integer(data),
        _ => lines.push(""),
    }
    Ok(())
}

fn error_text(error: Error) -> String {
    if error.is_canceled() {
        return "connection lost".to_owned();
    }
    error.details().to_owned()
}
