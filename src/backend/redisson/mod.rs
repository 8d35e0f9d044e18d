//! Redis with Redisson's keys and channels, so that Rust and Java clients exclude each other.
//!
//! Redisson's protocol has no handoff. A waiter subscribes to the lock's release channel and
//! retries after each message. It always subscribes before the attempt that reports it as queued,
//! so it cannot miss a release. Holders are not notified of waiters.
//!
//! On a cluster, a waiter subscribes on the lock's primary, where the script can count it. Java may
//! publish on shard channels instead, so the waiter subscribes to those as well (`sharded`).
//!
//! Start with `RedissonBackend::acquire`. The stored format is in `lua/redisson/`.
//!
//! # Queue positions
//!
//! A waiter whose connection has closed is skipped, after 2 s if it is a fair waiter of lockwright.
//! A client that is paused for 2.5 s at its turn loses all its positions in that fair queue.
//!
//! A Java waiter that gives up after more than ten minutes can send the Rust waiters behind it to
//! the back of the queue.

mod acl;
mod detect;
mod inspect;
mod keys;
mod subscriptions;

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::FutureExt;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use self::acl::with_redisson_rules;
pub use self::detect::check_for_locks;
use self::keys::{CLIENT_CHANNEL_PREFIX, Keys, WaiterChannels, absent_key, fits_one_slot};
use self::subscriptions::Subscriptions;
use super::options::BackendOptions;
use super::policy::ConnectionPolicy;
use super::redis::cluster::sharded;
use super::redis::config::ServerConfig;
use super::redis::connection::{ConnectionEvent, Listener};
use super::redis::error::explain_foreign_data;
use super::redis::router::{Router, reachable_name};
use super::redis::scripts::{self, Route, ScriptCall};
use crate::error::ConnectError;
use crate::protocol::{
    Backend, BackendError, BackendHandle, Capabilities, Cause, Closer, Event, Feature, Kind,
    LockInfo, Operation, Reply, Request, Result, Selection, ServerInfo, TOKENS_PER_GRANT,
    TicketAlphabet, codec,
};
use crate::url::{Topology, Transport, Url};

const FEATURES: &[Feature] = &[
    Feature::KeptHolds,
    Feature::RemoteReentry,
    Feature::PerLockLeases,
];

const CAPABILITIES: Capabilities = Capabilities {
    prefers_relaxed_rechecks: true,
    // Released versions of the script take any other holder for foreign data.
    ticket_alphabet: TicketAlphabet::Digits,
    ..Capabilities::new("Redisson", FEATURES)
};

/// An attempt fails only if a new reader has arrived since the previous one.
const MAX_DECLARATION_ATTEMPTS: usize = 10;

/// Opens the backend, which connects in the background.
pub fn open(
    url: &mut Url,
    options: &BackendOptions,
    topology: Topology,
    transport: Transport,
) -> Result<BackendHandle, ConnectError> {
    let config = ServerConfig::from_url(url, options, topology, transport)?;
    Ok(start(config, options))
}

fn start(config: ServerConfig, options: &BackendOptions) -> BackendHandle {
    let topology = config.discovery.topology();
    let (sender, events) = unbounded_channel();
    let subscriptions = Arc::new(Subscriptions::new(topology, sender.clone()));
    let listener = event_listener(subscriptions.clone(), sender);
    let channel = format!("{CLIENT_CHANNEL_PREFIX}{}", options.client_id);
    let backend = Arc::new(RedissonBackend {
        policy: config.policy.clone(),
        closer: Closer::new(config.close_signal.clone()),
        router: Router::open(config.clone(), channel, listener),
        keys: Keys::new(&options.namespace),
        subscriptions,
        config,
        options: options.clone(),
    });
    BackendHandle { backend, events }
}

struct RedissonBackend {
    router: Router,
    policy: ConnectionPolicy,
    keys: Keys,
    subscriptions: Arc<Subscriptions>,
    closer: Closer,
    config: ServerConfig,
    options: BackendOptions,
}

impl RedissonBackend {
    fn is_cluster(&self) -> bool {
        matches!(self.router, Router::Cluster(_))
    }

    /// Acquires the lock or waits for it, with three operations of the script: `acquire` is the
    /// first attempt and yields to existing waiters, `queue` follows a subscription, and `wait`
    /// is every later attempt.
    async fn acquire(&self, request: &Request) -> Result<Reply> {
        let channels = self.keys.waiter_channels(request);
        // A channel is in the slot of its lock.
        let primary = || self.router.connection_for(&channels.private);
        let is_waiting = self.subscriptions.contains(&primary()?, &channels);
        let operation = if is_waiting { "wait" } else { "acquire" };
        let next_wakeup = || self.subscriptions.next_wakeup(&channels);
        let mut wakeup = next_wakeup();
        let mut reply = self.run(operation, request).await?;
        if reply == Reply::Busy {
            let node = primary()?;
            self.subscriptions.add(&node, request, &channels);
            wakeup = next_wakeup();
            let subscribe: Vec<_> = ["SUBSCRIBE"].into_iter().chain(channels.iter()).collect();
            // Pipelined in this order, so a release is either seen by the script or delivered.
            let (subscribed, queued) = tokio::join!(
                biased;
                node.send(&subscribe),
                self.run("queue", request),
            );
            reply = subscribed.and(queued)?;
        }
        if self.is_cluster()
            && matches!(reply, Reply::Queued { .. })
            && let Some(wakeup) = wakeup
            && self.subscribe_sharded(&channels, wakeup).boxed().await?
        {
            // That subscription has its own connection, so Java may have released before it began.
            reply = self.run("queue", request).await?;
        }
        if !matches!(reply, Reply::Queued { .. }) {
            self.subscriptions.remove(request, &channels);
        }
        Ok(reply)
    }

    /// Returns whether the waiter's shard channels needed a subscription, and now have one.
    async fn subscribe_sharded(
        &self,
        channels: &WaiterChannels,
        wakeup: OwnedNotified,
    ) -> Result<bool> {
        let node = self.router.connection_for(&channels.private)?;
        let previous = self.subscriptions.sharded(channels);
        let confirmed = tokio::select! {
            biased;
            result = sharded::subscribe(&node, channels.published_by_java(), previous) => result?,
            // A release must not wait for the second connection to open.
            () = wakeup => None,
        };
        if let Some(confirmation) = confirmed {
            self.subscriptions.confirm_sharded(channels, confirmation);
        }
        Ok(confirmed.is_some())
    }

    fn explain(&self, error: BackendError) -> BackendError {
        with_redisson_rules(error, self.is_cluster())
    }

    /// Calls the script, and repeats the call if the server needs more keys to be declared.
    async fn eval(
        &self,
        mut keys: Vec<String>,
        args: &[&str],
        route: Route,
    ) -> Result<Vec<String>> {
        let known_count = keys.len();
        for _ in 0..MAX_DECLARATION_ATTEMPTS {
            let mut call = ScriptCall::new(&scripts::REDISSON, &keys, args).via(route);
            let reply = self.router.eval_boxed(&mut call).await?.to_vec();
            if reply.first().is_none_or(|line| line != "declare") {
                return Ok(reply);
            }
            keys.truncate(known_count);
            keys.extend(reply.into_iter().skip(1));
        }
        Err(BackendError::transient(
            "the lock's readers changed during every attempt",
        ))
    }

    async fn run(&self, operation: &str, request: &Request) -> Result<Reply> {
        let kind = match request.kind {
            Kind::Exclusive => "lock",
            Kind::Fair => "fair",
            Kind::Read => "read",
            Kind::Write => "write",
            Kind::Semaphore { .. } => return Err(CAPABILITIES.unsupported(Feature::Semaphores)),
        };
        let mut keys = self.keys.declared_by(request);
        if self.is_cluster() {
            keys.push(absent_key(&keys[0]));
        }
        let owner = request.owner.as_deref().unwrap_or_default();
        let lease = request.lease.as_millis().to_string();
        let mut args = [
            operation,
            kind,
            &request.ticket,
            owner,
            &lease,
            CLIENT_CHANNEL_PREFIX,
            if request.is_relaxed { "relaxed" } else { "" },
            if self.is_cluster() { "cluster" } else { "" },
        ];
        let route = match operation {
            "renew" => Route::FollowFirstKey,
            _ => Route::Main,
        };
        let lines = match self.eval(keys, &args, route).await {
            Err(error) if *error.cause() == Cause::KindMismatch => {
                return Err(kind_mismatch(request));
            }
            Err(error) => {
                let keys = self.keys.required_by(request);
                return Err(explain_foreign_data(error, keys.iter().map(String::as_str)));
            }
            Ok(lines) => lines,
        };

        let text = lines.first().map_or("", String::as_str);
        let mut reply = codec::decode_reply(text, request.lease)?;
        // The slot is migrating, so a reader's own lease may be on another node than the hash.
        if let Some(lease_key) = lines.get(1) {
            args[0] = "renew_reader";
            if self.eval(vec![lease_key.clone()], &args, route).await? == ["gone"] {
                return Ok(Reply::NotHeld);
            }
        }
        if let Reply::Granted(grant) = &mut reply {
            // The script returns a timestamp. Scaling it reserves a range for local handoffs.
            grant.token *= TOKENS_PER_GRANT;
        }
        Ok(reply)
    }

    async fn list(&self, selection: Selection) -> Result<Vec<LockInfo>> {
        inspect::inspect(&self.router, &self.keys, selection)
            .await
            .map_err(|error| self.explain(error))
    }
}

#[async_trait]
impl Backend for RedissonBackend {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn accepts_requests(&self) -> bool {
        self.router.accepts_requests()
    }

    fn accepts_requests_for(&self, name: &str) -> bool {
        self.router.accepts_requests_else_refresh(&self.keys.lock(name))
    }

    fn close(&self) {
        self.closer.close();
    }

    fn reopen_for_exit(&self) -> Option<BackendHandle> {
        Some(start(self.router.exit_config(&self.config), &self.options))
    }

    fn check_health(&self) {
        self.router.check_health();
    }

    async fn ping(&self, client_id: &str) -> Result<()> {
        let name = reachable_name(&self.router, |name| self.keys.lock(name), client_id);
        let request = Request::for_ticket(&name, &format!("{client_id}:0"));
        self.call(Operation::Revoke, &request).await?;
        self.config.eviction.on_client_connected();
        Ok(())
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        if self.is_cluster() && !fits_one_slot(&self.keys.lock(&request.lock)) {
            return match operation {
                // Follows the refused acquire.
                Operation::Release => Ok(Reply::NotHeld),
                _ => Err(split_across_slots(request)),
            };
        }
        let result = match operation {
            Operation::Acquire => self.acquire(request).await,
            Operation::Renew => self.run(operation.wire_name(), request).await,
            _ => {
                let channels = self.keys.waiter_channels(request);
                self.subscriptions.remove(request, &channels);
                self.run(operation.wire_name(), request).await
            }
        };
        let reply = result.map_err(|error| self.explain(error))?;
        self.policy.observe(operation, request);
        Ok(reply)
    }

    async fn inspect(&self, pattern: &str) -> Result<Vec<LockInfo>> {
        self.list(Selection::matching(pattern)).await
    }

    async fn inspect_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        inspect::inspect_holders(&self.router, &self.keys, name)
            .await
            .map_err(|error| self.explain(error))
    }

    async fn inspect_named(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.list(Selection::named(name)).await
    }

    async fn server_info(&self) -> Result<Vec<ServerInfo>> {
        let explain = |info: ServerInfo| ServerInfo {
            report: info.report.map_err(|error| self.explain(error)),
            ..info
        };
        let servers = self.router.server_info().await;
        Ok(servers.into_iter().map(explain).collect())
    }

    #[cfg(feature = "cli")]
    async fn diagnose(&self) -> Result<Vec<crate::protocol::Check>> {
        let mut checks = super::redis::diagnose::storage::run(&self.router, &self.config).await;
        checks.extend(super::redis::sentinel::diagnose(&self.config.discovery).await);
        Ok(checks)
    }
}

fn split_across_slots(request: &Request) -> BackendError {
    BackendError::permanent(format!(
        "Redisson's keys for {:?} would be in different cluster slots \
         (remove the braces from the name, or use a hash tag such as {{user:1}})",
        request.lock
    ))
}

/// Explains the script's `KIND` error: Redisson stores plain and read/write locks differently.
fn kind_mismatch(request: &Request) -> BackendError {
    BackendError::permanent(format!(
        "the owner already holds {:?} as a different kind of Redisson lock \
         (use either lock or rw_lock for a name)",
        request.lock
    ))
}

/// Returns whether the script has also sent this message on the plain channel.
fn is_duplicate(payload: &str) -> bool {
    matches!(payload, "00" | "01")
}

/// Returns a listener that turns connection events into protocol events.
fn event_listener(subscriptions: Arc<Subscriptions>, events: UnboundedSender<Event>) -> Listener {
    let emit = move |event| drop(events.send(event));
    Arc::new(move |event| match event {
        ConnectionEvent::Connected => emit(Event::Reconnected),
        ConnectionEvent::Disconnected => emit(Event::Disconnected),
        ConnectionEvent::Message(message) if is_duplicate(&message.payload) => {}
        // This format has no caches to invalidate.
        ConnectionEvent::PrimaryChanged(_) => {}
        // It has no epochs either.
        ConnectionEvent::DataLost(_) | ConnectionEvent::Unconfirmed => {}
        ConnectionEvent::Message(message) => {
            subscriptions.wake(&message.channel);
            // The client's own channel carries only revocations, which need no lock name.
            if let Some(revoked) = codec::decode_event(&message.payload, |_| None) {
                emit(revoked);
            }
        }
    })
}
