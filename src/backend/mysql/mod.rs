//! MySQL and MariaDB: tickets are rows, and the locking rules are stored procedures.
//!
//! The server has neither notifications nor pipelining. One [`worker`] per client therefore owns
//! the connection, sends concurrent requests as a [`batch`] with one commit, and runs one [`poll`]
//! for the events of all its tickets.
//!
//! * A transaction starts and ends within one statement, so a paused client holds no row lock.
//! * A client has one session at a time. An abandoned request cannot overtake a later one, and
//!   sessions do not accumulate while the server stalls.
//! * Polls write nothing. A waiting client writes one heartbeat every sixth of a lease.
//! * A hold is tied to its lease and not to the session, so it survives a reconnect.
//!
//! Start with `sql/mysql/README.md`, then `worker.rs`.

mod abandoned;
mod batch;
mod config;
mod connection;
mod diagnose;
mod error;
mod expiry;
mod galera;
mod handshake;
mod inspect;
mod jobs;
mod keys;
mod poll;
mod precondition;
mod previous_session;
mod routing;
mod schema;
mod ssl_mode;
mod supervisor;
mod sweep;
mod tickets;
#[cfg(feature = "any-tls")]
mod tls;
mod worker;

use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::mpsc::unbounded_channel;

use self::config::Config;
use self::jobs::{Call, Inspection, Listed, WorkItem};
use self::keys::{Keys, literal};
use self::routing::on_primary;
use self::supervisor::Handle;
use super::options::BackendOptions;
use super::policy::ConnectionPolicy;
use crate::backend::sql_template::sql;
use crate::error::ConnectError;
use crate::protocol::{
    Backend, BackendHandle, Capabilities, Check, Feature, FencedRead, FencedWrite, LockInfo,
    Operation, Reply, Request, Result, Selection,
};
use crate::url::Url;

const FEATURES: &[Feature] = &[
    Feature::Semaphores,
    Feature::FairRwLocks,
    Feature::CountingSemaphores,
    Feature::FencedValues,
    Feature::KeptHolds,
    Feature::RemoteReentry,
    Feature::Assign,
    Feature::PerLockLeases,
    Feature::Transfer,
    Feature::Resize,
    Feature::FencedDelete,
    Feature::ContentionEvents,
];

const CAPABILITIES: Capabilities = Capabilities {
    // An event is stored once, and swept if its client stays away.
    repeats_contention_events: false,
    ..Capabilities::new("MySQL", FEATURES)
};

/// Opens the backend, which connects in the background.
pub fn open(url: &mut Url, options: &BackendOptions) -> Result<BackendHandle, ConnectError> {
    let config = Config::from_url(url, options)?;
    // A misspelled TLS option must not let the password go to an unverified server.
    url.reject_unused_options(&[
        "socket",
        "ssl-mode",
        "ca",
        "cert",
        "key",
        "tls_name",
        "skip_verify",
    ])?;
    let (sender, events) = unbounded_channel();
    let backend = Arc::new(MySqlBackend {
        policy: config.policy.clone(),
        keys: config.keys.clone(),
        verifies_server: config.verifies_server(),
        worker: Handle::spawn(config, sender),
    });
    Ok(BackendHandle { backend, events })
}

struct MySqlBackend {
    worker: Handle,
    policy: ConnectionPolicy,
    keys: Keys,
    verifies_server: bool,
}

impl MySqlBackend {
    async fn submit(
        &self,
        job: fn(Call) -> WorkItem,
        operation: Operation,
        request: &Request,
    ) -> Result<Reply> {
        let request = request.clone();
        self.worker
            .submit(|reply| {
                job(Call {
                    operation,
                    request,
                    reply,
                })
            })
            .await
    }

    async fn update_fenced(
        &self,
        name: &str,
        token: i64,
        value: Option<&str>,
    ) -> Result<FencedWrite> {
        let name = literal(self.keys.qualify(name));
        let value = value.map_or("NULL".to_owned(), literal);
        let sql = format!("CALL lockwright_write_fenced_v1({name}, {token}, {value})");
        if self.worker.query::<bool>(sql).await? == [true] {
            Ok(FencedWrite::Written)
        } else {
            Ok(FencedWrite::Stale)
        }
    }

    async fn list(&self, selection: Selection, listed: Listed) -> Result<Vec<LockInfo>> {
        self.worker
            .submit(|reply| {
                WorkItem::Inspect(Inspection {
                    selection,
                    listed,
                    reply,
                })
            })
            .await
    }
}

#[async_trait]
impl Backend for MySqlBackend {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn accepts_requests(&self) -> bool {
        self.worker.is_connected()
    }

    fn close(&self) {
        self.worker.close();
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        loop {
            let reply = self.submit(WorkItem::Call, operation, request).await?;
            self.policy.observe(operation, request);
            if reply != Reply::Deadlock {
                return Ok(reply);
            }
            let reentry = self.submit(WorkItem::ExclusiveReentry, Operation::Reenter, request);
            match reentry.await? {
                // The owner has released its holds since the first reply.
                Reply::Busy => {}
                reply => return Ok(reply),
            }
        }
    }

    async fn try_acquire_all(&self, requests: &[Request]) -> Result<Reply> {
        if !batch::can_hold(requests) {
            return Ok(Reply::Busy);
        }
        let reply = self
            .worker
            .submit(|reply| WorkItem::AcquireAll {
                requests: requests.to_vec(),
                reply,
            })
            .await?;
        if let Some(request) = requests.first() {
            self.policy.observe(Operation::TryAcquire, request);
        }
        Ok(reply)
    }

    async fn inspect(&self, pattern: &str) -> Result<Vec<LockInfo>> {
        self.list(Selection::matching(pattern), Listed::All).await
    }

    async fn inspect_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.list(Selection::named(name), Listed::Holders).await
    }

    async fn inspect_named(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.list(Selection::named(name), Listed::All).await
    }

    async fn diagnose(&self) -> Result<Vec<Check>> {
        diagnose::run(&self.worker, self.verifies_server).await
    }

    async fn write_fenced(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.update_fenced(name, token, Some(value)).await
    }

    async fn delete_fenced(&self, name: &str, token: i64) -> Result<FencedWrite> {
        self.update_fenced(name, token, None).await
    }

    async fn list_fenced(&self, pattern: &str) -> Result<Vec<String>> {
        // The query reads each special character of `LIKE` as any byte.
        let like = self.keys.qualify(pattern).replace(['!', '%'], "_").replace('*', "%");
        let like = literal(like);
        let sql = format!("SELECT name FROM lockwright_fenced WHERE name LIKE {like} ESCAPE '!'");
        let keys: Vec<String> = self.worker.query(on_primary(&sql)).await?;
        let selection = Selection::matching(pattern);
        let names = keys.iter().filter_map(|key| self.keys.lock_name(key));
        Ok(names.filter(|name| selection.includes(name)).map(str::to_owned).collect())
    }

    async fn fence_and_read(&self, name: &str, token: i64) -> Result<FencedRead> {
        let name = literal(self.keys.qualify(name));
        let sql = sql!("mysql/fence_and_read", name = name, token = token);
        Ok(self
            .worker
            .query(sql)
            .await?
            .pop()
            .map_or(FencedRead::Stale, FencedRead::Current))
    }

    async fn read_fenced(&self, name: &str) -> Result<Option<String>> {
        let name = literal(self.keys.qualify(name));
        let sql = format!("CALL lockwright_read_fenced_v1({name})");
        Ok(self.worker.query(sql).await?.pop())
    }
}
