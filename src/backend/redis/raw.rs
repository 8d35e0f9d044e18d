//! One socket to one server. When it fails, it is replaced rather than repaired.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::config::{CONNECT_TIMEOUT, ServerConfig};
use super::driver::endpoint::Endpoint;
use super::driver::{Driver, Subscription};
use super::error::{CLUSTER_DOWN, UNSUPPORTED_VERSION, classify, explain_refused_wait};
use super::scripts;
use crate::backend::credentials::TrailingWhitespace;
use crate::backend::credentials::{Credentials, PasswordSource};
use crate::protocol::{BackendError, Cause, Result, Strings};
use crate::runtime::{self, send_now};
use crate::sync::MutexExt;
use crate::url::Address;

/// Extra time to read a reply that arrived while this process was busy or paused.
const READ_GRACE: Duration = Duration::from_millis(100);
/// The timeout argument of `WAIT`. It must be less than the response timeout.
const WAIT_TIMEOUT_MILLIS: &str = "500";

pub struct RawConnection {
    pub address: Address,
    pub endpoint: Endpoint,
    /// What the connection was opened with.
    pub credentials: Option<Credentials>,
    driver: Driver,
    response_timeout: Duration,
    round_trip: Mutex<Duration>,
    /// The subscriptions made after connecting.
    added_channels: Mutex<BTreeSet<String>>,
    has_shard_subscriptions: AtomicBool,
    has_missed_script: AtomicBool,
    refusal: OnceLock<String>,
    last_reply_at: Mutex<Instant>,
    last_wait: tokio::sync::Mutex<WaitResult>,
}

/// The outcome of a `WAIT` command.
struct WaitResult {
    sent_at: Instant,
    acknowledged: u8,
}

impl RawConnection {
    /// Connects, authenticates and subscribes to `channels`.
    pub fn connect<'a>(
        config: &'a ServerConfig,
        channels: &'a [&'a str],
    ) -> BoxFuture<'a, Result<(Self, Subscription)>> {
        Self::open(config, channels).boxed()
    }

    async fn open(config: &ServerConfig, channels: &[&str]) -> Result<(Self, Subscription)> {
        let credentials = match &config.password {
            Some(source) => Some(source.credentials(config.user.as_deref()).await?),
            None => None,
        };
        let whitespace = TrailingWhitespace::of(credentials.as_ref().map_or("", |it| &it.password));
        let endpoint = Endpoint::resolve(config).await;
        let endpoint = endpoint.map_err(|error| {
            BackendError::transient(error.to_string()).with_cause(Cause::from(&error))
        })?;
        let connected = connect_driver(config, credentials.as_ref(), &endpoint, channels).await;
        let (driver, subscription) = connected.map_err(|text| {
            let error = classify(&text);
            match (error.cause(), &config.password) {
                // HELLO carries the password, so Valkey replies NOAUTH if HELLO is disabled.
                (Cause::PasswordRequired, Some(_)) => BackendError::permanent(UNSUPPORTED_VERSION),
                (Cause::WrongPassword, Some(PasswordSource::Url(_))) => whitespace.explain(error),
                (Cause::WrongPassword, Some(_)) => whitespace.explain(error.map_message(|_| {
                    format!(
                        "{text} (check the user, and whether the password that the application \
                         supplies is wrong or has expired)"
                    )
                })),
                _ => error,
            }
        })?;
        let now = Instant::now();
        let connection = Self {
            address: config.address.clone(),
            endpoint,
            credentials,
            driver,
            response_timeout: config.response_timeout,
            round_trip: Mutex::default(),
            added_channels: Mutex::default(),
            has_shard_subscriptions: AtomicBool::new(false),
            has_missed_script: AtomicBool::new(false),
            refusal: OnceLock::new(),
            last_reply_at: Mutex::new(now),
            last_wait: tokio::sync::Mutex::new(WaitResult {
                sent_at: now,
                acknowledged: 0,
            }),
        };
        Ok((connection, subscription))
    }

    /// Extends the response timeout for a distant or slow server.
    pub fn set_round_trip_time(&self, round_trip: Duration) {
        *self.round_trip.lock_unpoisoned() = round_trip;
    }

    pub fn round_trip_time(&self) -> Duration {
        *self.round_trip.lock_unpoisoned()
    }

    /// Sends a command on the first poll, and waits for its reply without a timeout.
    pub fn send<'a>(&'a self, command: &'a [&'a str]) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move { Ok(self.exchange(&command.iter().collect()).await?.to_vec()) })
    }

    /// For rare requests. Each module that awaits [`exchange`](Self::exchange) gets a copy of the
    /// driver's code.
    pub fn exchange_boxed<'a>(&'a self, command: &'a Strings) -> BoxFuture<'a, Result<Strings>> {
        Box::pin(self.exchange(command))
    }

    /// Like [`send`](Self::send), without an allocation for each string.
    pub async fn exchange(&self, command: &Strings) -> Result<Strings> {
        self.track_subscriptions(command);
        let reply = self.driver.send(command).await.map_err(|text| {
            let error = classify(&text);
            if *error.cause() == Cause::ScriptMissing {
                self.has_missed_script.store(true, Relaxed);
            }
            // Reconnecting reloads the scripts, and may reach the new primary. Sending the command
            // again here would put it behind later ones, such as its own release.
            if matches!(error.cause(), Cause::ScriptMissing | Cause::ReadOnly) {
                self.driver.close();
            }
            // fred does this by itself.
            if text == CLUSTER_DOWN {
                self.refusal.get_or_init(|| text);
                self.driver.close();
            }
            error
        })?;
        *self.last_reply_at.lock_unpoisoned() = Instant::now();
        Ok(reply)
    }

    /// Calls a script without keys by its hash, and returns whether that succeeded.
    pub fn can_run(&self, source: &str) -> BoxFuture<'_, bool> {
        let command = ["EVALSHA", &scripts::sha1(source), "0"].iter().collect();
        Box::pin(async move { self.driver.send(&command).await.is_ok() })
    }

    /// Returns whether this socket was closed because the server lacked a script.
    pub fn has_missed_script(&self) -> bool {
        self.has_missed_script.load(Relaxed)
    }

    /// Returns the `CLUSTERDOWN` reply for which this socket was closed.
    pub fn refusal(&self) -> Option<&str> {
        self.refusal.get().map(String::as_str)
    }

    /// Returns whether this socket has ever sent `SSUBSCRIBE`.
    pub fn has_shard_subscriptions(&self) -> bool {
        self.has_shard_subscriptions.load(Relaxed)
    }

    fn track_subscriptions(&self, command: &Strings) {
        if command.get(0) == Some("SSUBSCRIBE") {
            self.has_shard_subscriptions.store(true, Relaxed);
        }
        if let Some(name @ ("SUBSCRIBE" | "UNSUBSCRIBE")) = command.get(0) {
            let mut added = self.added_channels.lock_unpoisoned();
            for channel in command.iter().skip(1) {
                match name {
                    "SUBSCRIBE" => added.insert(channel.to_owned()),
                    _ => added.remove(channel),
                };
            }
        }
    }

    /// Returns to the subscriptions of a new connection, ahead of any later command.
    pub fn reset_subscriptions(self: &Arc<Self>) {
        let channels = std::mem::take(&mut *self.added_channels.lock_unpoisoned());
        if channels.is_empty() {
            return;
        }
        let connection = self.clone();
        send_now(async move {
            let mut command = vec!["UNSUBSCRIBE"];
            command.extend(channels.iter().map(String::as_str));
            timeout(CONNECT_TIMEOUT, connection.send(&command)).await
        });
    }

    /// Waits for `request`, or returns `None` once the server has stopped replying.
    ///
    /// Any reply on the connection restarts the timeout. Replies arrive in order, so this one will
    /// follow, and a retry would only add to the load of a busy server.
    pub async fn while_responsive<T>(
        &self,
        mut request: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        let last_reply_at = || *self.last_reply_at.lock_unpoisoned();
        let mut idle_since = Instant::now();
        loop {
            let deadline = idle_since + self.response_timeout + 2 * self.round_trip_time();
            if let Ok(output) = timeout_at(deadline, request.as_mut()).await {
                return Some(output);
            }
            if last_reply_at() <= idle_since
                && let Ok(output) = timeout(READ_GRACE, request.as_mut()).await
            {
                return Some(output);
            }
            if last_reply_at() <= idle_since {
                return None;
            }
            idle_since = last_reply_at();
        }
    }

    /// Fails unless `required` replicas acknowledge all writes made on this connection so far.
    ///
    /// `WAIT` blocks the connection, so concurrent callers share one command.
    pub async fn wait_for_replicas(self: &Arc<Self>, required: u8) -> Result<()> {
        let connection = self.clone();
        let written_at = Instant::now();
        // Spawned, because a caller that is never polled again would hold the mutex forever.
        let (sender, outcome) = oneshot::channel();
        let wait = async move {
            let mut last = connection.last_wait.lock().await;
            if last.sent_at < written_at {
                let sent_at = Instant::now();
                let command = ["WAIT", &required.to_string(), WAIT_TIMEOUT_MILLIS];
                let reply = connection.send(&command).await.map_err(explain_refused_wait)?;
                *last = WaitResult {
                    sent_at,
                    acknowledged: reply.concat().parse().unwrap_or(0),
                };
            }
            Ok::<_, BackendError>(last.acknowledged)
        };
        runtime::spawn(async { sender.send(wait.await) });
        let acknowledged = outcome
            .await
            .map_err(|_| BackendError::transient("the runtime has shut down"))??;
        if acknowledged < required {
            return Err(BackendError::transient(format!(
                "{acknowledged} of {required} required replicas acknowledged the write"
            )));
        }
        Ok(())
    }
}

async fn connect_driver(
    config: &ServerConfig,
    credentials: Option<&Credentials>,
    endpoint: &Endpoint,
    channels: &[&str],
) -> Result<(Driver, Subscription), String> {
    let connected = Driver::connect(config, credentials, endpoint, channels).await;
    #[cfg(feature = "any-tls")]
    if let (Err(error), Some(tls), Endpoint::Tcp(tcp)) = (&connected, &config.tls, endpoint)
        && crate::backend::redis::error::is_certificate_error(error)
    {
        for tls in tls.fallbacks_for(&tcp.host) {
            let config = ServerConfig {
                tls: Some(tls),
                ..config.clone()
            };
            match Box::pin(Driver::connect(&config, credentials, endpoint, channels)).await {
                Err(error) if crate::backend::redis::error::is_certificate_error(&error) => {}
                outcome => return outcome,
            }
        }
    }
    connected
}
