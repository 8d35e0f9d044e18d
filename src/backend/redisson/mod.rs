//! Redis with Redisson's keys and channels, so that Rust and Java clients exclude each other.
//!
//! Redisson's protocol has no handoff. A waiter subscribes to the lock's release channel and
//! retries after each message. It always subscribes before the attempt that reports it as queued,
//! so it cannot miss a release. Holders are not notified of waiters.
//!
//! Start with `RedissonBackend::acquire`. The stored format is in `lua/redisson/`.

mod acl;
mod inspect;
mod keys;
mod subscriptions;

use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use self::acl::with_redisson_rules;
use self::keys::{CLIENT_CHANNEL_PREFIX, Keys, WaiterChannels};
use self::subscriptions::{Subscriptions, Waiter};
use super::options::BackendOptions;
use super::policy::ConnectionPolicy;
use super::redis::config::ServerConfig;
use super::redis::connection::{Connection, ConnectionEvent, Listener};
use super::redis::error::explain_foreign_data;
use super::redis::scripts::{self, ScriptCall};
use crate::error::ConnectError;
use crate::protocol::{
    Backend, BackendError, BackendHandle, Capabilities, Event, Feature, Kind, LockInfo, Operation,
    Reply, Request, Result, ServerInfo, TOKENS_PER_GRANT, TicketAlphabet, codec,
};
use crate::runtime;
use crate::url::{Topology, Transport, Url};

const CAPABILITIES: Capabilities = Capabilities {
    name: "Redisson",
    features: &[
        Feature::KeptHolds,
        Feature::RemoteReentry,
        Feature::PerLockLeases,
    ],
    renewal_batch_size: 1,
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
    let (sender, events) = unbounded_channel();
    let subscriptions = Arc::<Subscriptions>::default();
    let listener = event_listener(subscriptions.clone(), sender);
    let channel = format!("{CLIENT_CHANNEL_PREFIX}{}", options.client_id);
    let backend = Arc::new(RedissonBackend {
        policy: config.policy.clone(),
        connection: Arc::new(Connection::open(config, channel, listener)),
        keys: Keys::new(&options.namespace),
        subscriptions,
    });
    Ok(BackendHandle { backend, events })
}

struct RedissonBackend {
    connection: Arc<Connection>,
    policy: ConnectionPolicy,
    keys: Keys,
    subscriptions: Arc<Subscriptions>,
}

impl RedissonBackend {
    /// Acquires the lock or waits for it, with three operations of the script: `acquire` is the
    /// first attempt and yields to existing waiters, `queue` follows the subscription, and `wait`
    /// is every later attempt.
    async fn acquire(&self, request: &Request) -> Result<Reply> {
        let channels = self.keys.waiter_channels(request);
        let is_waiting = self.subscriptions.contains(&channels.private);
        let operation = if is_waiting { "wait" } else { "acquire" };
        let mut reply = self.run(operation, request).await?;
        if reply == Reply::Busy {
            self.subscriptions.add(request, &channels);
            let subscribe: Vec<_> = ["SUBSCRIBE"].into_iter().chain(channels.iter()).collect();
            // Pipelined in this order, so a release is either seen by the script or delivered.
            let (subscribed, queued) = tokio::join!(
                biased;
                self.connection.send(&subscribe),
                self.run("queue", request),
            );
            reply = subscribed.and(queued)?;
        }
        if !matches!(reply, Reply::Queued { .. }) {
            self.stop_waiting(request, &channels);
        }
        Ok(reply)
    }

    /// Unsubscribes from the channels that no other ticket needs.
    fn stop_waiting(&self, request: &Request, channels: &WaiterChannels) {
        self.subscriptions.remove(request, channels, |unused| {
            let connection = self.connection.clone();
            runtime::send_now(async move {
                let mut command = vec!["UNSUBSCRIBE"];
                command.extend(unused.iter().map(String::as_str));
                let _ = connection.send(&command).await;
            });
        });
    }

    /// Calls the script, and repeats the call if the server needs more keys to be declared.
    async fn eval(&self, mut keys: Vec<String>, args: &[&str]) -> Result<Vec<String>> {
        let known_count = keys.len();
        for _ in 0..MAX_DECLARATION_ATTEMPTS {
            let call = ScriptCall::new(&scripts::REDISSON, &keys, args);
            let reply = self.connection.eval(&call).await?.to_vec();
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
        let owner = request.owner.as_deref().unwrap_or_default();
        let lease = request.lease.as_millis().to_string();
        let args = [
            operation,
            kind,
            &request.ticket,
            owner,
            &lease,
            CLIENT_CHANNEL_PREFIX,
            if request.is_relaxed { "relaxed" } else { "" },
        ];
        let text = match self.eval(self.keys.declared_by(request), &args).await {
            Err(BackendError::Permanent(message)) if message.contains(": KIND ") => {
                return Err(kind_mismatch(request));
            }
            Err(error) => {
                let keys = self.keys.required_by(request);
                return Err(explain_foreign_data(error, keys.iter().map(String::as_str)));
            }
            Ok(lines) => lines.concat(),
        };

        let mut reply = codec::decode_reply(&text, request.lease)?;
        if let Reply::Granted(grant) = &mut reply {
            // The script returns a timestamp. Scaling it reserves a range for local handoffs.
            grant.token *= TOKENS_PER_GRANT;
        }
        Ok(reply)
    }
}

#[async_trait]
impl Backend for RedissonBackend {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn is_connected(&self) -> bool {
        self.connection.is_connected()
    }

    fn prefers_relaxed_rechecks(&self) -> bool {
        true
    }

    /// Released versions of the script take any other holder for foreign data.
    fn ticket_alphabet(&self) -> TicketAlphabet {
        TicketAlphabet::Digits
    }

    fn probe(&self) {
        self.connection.probe();
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        let result = match operation {
            Operation::Acquire => self.acquire(request).await,
            Operation::Renew => self.run(operation.wire_name(), request).await,
            _ => {
                self.stop_waiting(request, &self.keys.waiter_channels(request));
                self.run(operation.wire_name(), request).await
            }
        };
        let reply = result.map_err(with_redisson_rules)?;
        self.policy.observe(operation, request);
        Ok(reply)
    }

    async fn inspect(&self, pattern: &str) -> Result<Vec<LockInfo>> {
        inspect::inspect(&self.connection, &self.keys, pattern)
            .await
            .map_err(with_redisson_rules)
    }

    async fn server_info(&self) -> Result<Vec<ServerInfo>> {
        let mut info = self.connection.server_info().await;
        info.report = info.report.map_err(with_redisson_rules);
        Ok(vec![info])
    }
}

/// Explains the script's `KIND` error: Redisson stores plain and read/write locks differently.
fn kind_mismatch(request: &Request) -> BackendError {
    BackendError::Permanent(format!(
        "the owner already holds {:?} as a different kind of Redisson lock \
         (use either lock or rw_lock for a name)",
        request.lock
    ))
}

/// Returns a listener that turns connection events into protocol events.
fn event_listener(subscriptions: Arc<Subscriptions>, events: UnboundedSender<Event>) -> Listener {
    let emit = move |event| drop(events.send(event));
    Arc::new(move |event| match event {
        ConnectionEvent::Connected => emit(Event::Reconnected),
        ConnectionEvent::Disconnected => {
            subscriptions.clear();
            emit(Event::Disconnected);
        }
        ConnectionEvent::Message(message) => {
            for Waiter { lock, ticket } in subscriptions.waiters(&message.channel) {
                emit(Event::Recheck { lock, ticket });
            }
            // The client's own channel carries only revocations, which need no lock name.
            if let Some(revoked) = codec::decode_event(&message.payload, |_| None) {
                emit(revoked);
            }
        }
    })
}
