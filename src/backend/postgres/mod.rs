//! PostgreSQL: tickets are rows, and the locking rules are SQL functions.
//!
//! The functions use the same text format as the Redis script, and hand a lock off with `NOTIFY`.
//! A hold is tied to its lease and not to a database session, so it survives a reconnect. The first
//! client to connect installs or upgrades the schema. Grants, renewals and fenced writes commit
//! durably on every schema version, whatever the default of `synchronous_commit`.
//!
//! Start with `sql/README.md`, the guide to the locking rules. [`connection`] batches requests and
//! reconnects, and [`maintenance`] and [`handoffs`] run in the background.

mod config;
mod connection;
mod diagnose;
mod encryption;
mod error;
mod events;
mod executor;
mod handoffs;
mod keys;
mod maintenance;
mod precondition;
mod process_id;
mod routing;
mod schema;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use async_trait::async_trait;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::Instant;

use self::config::Config;
use self::connection::{Command, Connection, LockCall};
use self::events::EventSink;
use self::handoffs::Handoffs;
use self::keys::Keys;
use self::maintenance::Maintenance;
use super::options::BackendOptions;
use super::policy::ConnectionPolicy;
use crate::error::ConnectError;
use crate::protocol::{
    Backend, BackendHandle, Capabilities, Check, Closer, Feature, FencedRead, FencedWrite,
    LockInfo, Operation, Reply, Request, Result, Selection, TicketId, TokenHint, codec,
};
use crate::url::Url;

const FEATURES: &[Feature] = &[
    Feature::Assign,
    Feature::Transfer,
    Feature::Resize,
    Feature::Semaphores,
    Feature::FairRwLocks,
    Feature::CountingSemaphores,
    Feature::FencedValues,
    Feature::KeptHolds,
    Feature::RemoteReentry,
    Feature::PerLockLeases,
    Feature::FencedDelete,
    Feature::ContentionEvents,
    Feature::TransactionFencing,
];

const CAPABILITIES: Capabilities = Capabilities {
    expires_each_waiter: true,
    // The holder may be behind a pooler, even if this client is not.
    event_delay: maintenance::POLL_INTERVAL,
    ..Capabilities::new("PostgreSQL", FEATURES)
};
// Otherwise the last waiters of a large backlog would be silent for longer than their rows last.
const _: () = assert!(CAPABILITIES.expires_each_waiter);

/// Opens the backend, which connects in the background.
pub fn open(url: &mut Url, options: &BackendOptions) -> Result<BackendHandle, ConnectError> {
    let config = Config::from_url(url, options)?;
    // Before connecting, so that a misspelled `sslmode` cannot expose the password.
    url.reject_unused_options(config::OPTIONS)?;
    let (sender, events) = unbounded_channel();
    let keys = Keys::new(&options.namespace);
    let sink = EventSink {
        keys: keys.clone(),
        sender,
    };
    let policy = config.policy.clone();
    let closer = Closer::default();
    let address = url.hosts.join(",");
    let connection = Arc::new(Connection::open(
        config,
        address,
        sink.clone(),
        closer.signal(),
    ));
    let handoffs = Arc::new(Handoffs::new(connection.clone(), sink.clone()));
    tokio::spawn(closer.signal().until_closed(handoffs.clone().run()));
    let maintenance = Arc::new(Maintenance::new(connection.clone(), sink));
    let upkeep = maintenance.clone().run(options.lease);
    tokio::spawn(closer.signal().until_closed(upkeep));
    let backend = Arc::new(PostgresBackend {
        connection,
        closer,
        handoffs,
        maintenance,
        policy,
        keys,
        client_id: options.client_id.clone(),
        write_sequence: AtomicU64::new(1),
    });
    Ok(BackendHandle { backend, events })
}

struct PostgresBackend {
    connection: Arc<Connection>,
    handoffs: Arc<Handoffs>,
    maintenance: Arc<Maintenance>,
    closer: Closer,
    policy: ConnectionPolicy,
    keys: Keys,
    client_id: String,
    /// Numbers fenced writes, so that the database can reject one that arrives out of order.
    write_sequence: AtomicU64,
}

impl PostgresBackend {
    /// Returns false for the ticket of a kept or detached hold, or of another client.
    fn is_own_ticket(&self, ticket: &str) -> bool {
        TicketId::parse(ticket).client.as_str() == self.client_id
    }

    async fn execute(&self, call: LockCall, request: &Request) -> Result<Reply> {
        let rows = self.connection.execute(Command::Lock(call)).await?;
        codec::decode_reply(&rows.concat(), request.lease)
    }

    /// Stores a multi-lock's common token, which its owner's re-entries from other clients receive.
    /// The sequence has already issued it, and the renewal that follows makes the write durable.
    async fn raise_token(&self, request: &Request, token: i64) -> Result<()> {
        let sql = "UPDATE lockwright.ticket SET token = $2::bigint WHERE ticket = $1 AND token < $2::bigint";
        let params = [&*request.ticket, &token.to_string()];
        self.connection.write(sql, &params).await.map(drop)
    }

    /// Writes a value or, for `None`, a tombstone: an empty value with a negated sequence number.
    async fn update_fenced(
        &self,
        name: &str,
        token: i64,
        value: Option<&str>,
    ) -> Result<FencedWrite> {
        // A write that a later one from this client has overtaken succeeds, but changes nothing.
        let sql = "INSERT INTO lockwright.fenced AS known
            VALUES ($1, $2::bigint, $3, $4, $5::bigint)
            ON CONFLICT (name) DO UPDATE SET (token, value, client, number) =
                (SELECT token, value, client, number
                FROM (SELECT excluded.*, true AS is_new UNION ALL SELECT known.*, false) versions
                WHERE is_new = (known.client <> excluded.client
                    OR abs(known.number) < abs(excluded.number) OR known.token < excluded.token))
            WHERE known.token <= excluded.token
            RETURNING name, CASE WHEN current_setting('synchronous_commit') <> 'remote_apply'
                THEN set_config('synchronous_commit', 'on', true) END";
        let key = self.keys.qualify(name);
        let sign = if value.is_some() { "" } else { "-" };
        let sequence = format!("{sign}{}", self.write_sequence.fetch_add(1, Relaxed));
        let value = value.unwrap_or_default();
        let params = [&key, &token.to_string(), value, &self.client_id, &sequence];
        if self.connection.write(sql, &params).await?.is_empty() {
            Ok(FencedWrite::Stale)
        } else {
            Ok(FencedWrite::Written)
        }
    }
}

#[async_trait]
impl Backend for PostgresBackend {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn accepts_requests(&self) -> bool {
        !self.closer.signal().is_closed() && self.connection.info().is_some()
    }

    fn close(&self) {
        self.closer.close();
    }

    fn check_health(&self) {
        self.connection.check_health();
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        if let (Some(_), Some(TokenHint::AtLeast(token))) = (&request.owner, request.token_hint) {
            self.raise_token(request, token).await?;
        }
        self.maintenance.on_request(operation, &request.ticket);
        self.handoffs.on_request(operation, request);
        let call = LockCall::new(operation, self.keys.qualify(&request.lock), request);
        let sent_at = Instant::now();
        let mut reply = self.execute(call, request).await?;
        self.policy.observe(operation, request);
        if reply == Reply::Deadlock {
            let key = self.keys.qualify(&request.lock);
            let call = LockCall::exclusive_reentry(operation, key, request);
            reply = self.execute(call, request).await?;
        }
        if self.is_own_ticket(&request.ticket) {
            self.maintenance.on_reply(operation, &request.ticket, reply);
        }
        self.handoffs.on_reply(operation, request, reply, sent_at);
        Ok(reply)
    }

    async fn diagnose(&self) -> Result<Vec<Check>> {
        diagnose::run(&self.connection).await
    }

    async fn inspect(&self, pattern: &str) -> Result<Vec<LockInfo>> {
        let sql = "SELECT lockwright.inspect_v2($1)";
        let pattern = self.keys.qualify(pattern);
        let rows = self.connection.list(sql, &[&pattern]).await?;
        Ok(codec::decode_locks(&rows, |key| self.keys.lock_name(key)).collect())
    }

    async fn inspect_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        if name.contains('*') {
            return self.inspect_named(name).await;
        }
        let sql = "SELECT line FROM lockwright.inspect_v2($1) line WHERE line NOT LIKE 'waits %'";
        let rows = self.connection.list(sql, &[&self.keys.qualify(name)]).await?;
        Ok(codec::decode_locks(&rows, |key| self.keys.lock_name(key)).collect())
    }

    async fn inspect_named(&self, name: &str) -> Result<Vec<LockInfo>> {
        // The schema's functions read `*` as a wildcard.
        if !name.contains('*') {
            let mut locks = self.inspect(name).await?;
            locks.retain(|lock| lock.name == name);
            return Ok(locks);
        }
        let sql = include_str!("../../../sql/inspect_named.v2.sql");
        let key = self.keys.qualify(name);
        let rows = self.connection.list(sql, &[&key]).await?;
        Ok(codec::decode_locks(&rows, |key| self.keys.lock_name(key)).collect())
    }

    async fn write_fenced(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.update_fenced(name, token, Some(value)).await
    }

    async fn delete_fenced(&self, name: &str, token: i64) -> Result<FencedWrite> {
        self.update_fenced(name, token, None).await
    }

    async fn list_fenced(&self, pattern: &str) -> Result<Vec<String>> {
        let sql = "SELECT name FROM lockwright.fenced
            WHERE name LIKE replace(regexp_replace($1, '[!%_]', '_', 'g'), '*', '%') ESCAPE '!'";
        let keys = self.connection.read(sql, &[&self.keys.qualify(pattern)]).await?;
        // The query reads each special character of `LIKE` as any character.
        let selection = Selection::matching(pattern);
        Ok(keys
            .iter()
            .filter_map(|key| self.keys.lock_name(key))
            .filter(|name| selection.includes(name))
            .collect())
    }

    async fn fence_and_read(&self, name: &str, token: i64) -> Result<FencedRead> {
        // A new row is that of a deleted value, which no client has written. A `+` precedes any other value.
        let sql = "INSERT INTO lockwright.fenced AS known VALUES ($1, $2::bigint, '', '', -1)
            ON CONFLICT (name) DO UPDATE SET token = excluded.token WHERE known.token <= excluded.token
            RETURNING CASE WHEN number >= 0 THEN '+' || value ELSE '' END,
                CASE WHEN current_setting('synchronous_commit') <> 'remote_apply'
                THEN set_config('synchronous_commit', 'on', true) END";
        let params = [&*self.keys.qualify(name), &token.to_string()];
        Ok(match self.connection.write(sql, &params).await?.pop() {
            Some(row) => FencedRead::Current(row.strip_prefix('+').map(str::to_owned)),
            None => FencedRead::Stale,
        })
    }

    async fn read_fenced(&self, name: &str) -> Result<Option<String>> {
        let sql = "SELECT value FROM lockwright.fenced WHERE name = $1 AND number >= 0";
        let key = self.keys.qualify(name);
        Ok(self.connection.read(sql, &[&key]).await?.pop())
    }

    fn fence_sql(&self, tickets: &[&str]) -> Result<String> {
        // Safe to interpolate: a ticket is a validated client name and numbers, without quotes.
        let checks: Vec<_> = tickets
            .iter()
            .map(|ticket| format!("lockwright.fence_v1('{ticket}')"))
            .collect();
        let select = format!("SELECT {}", checks.join(", "));
        Ok(routing::on_primary(&select))
    }
}
