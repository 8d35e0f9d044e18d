//! The entry point: [`Client`] creates locks, and [`Connect`] creates a client.
//!
//! This is the only layer that uses both the backends and the engine.

#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli_support;
mod config;
mod config_binary;
mod config_file;
mod connect;
mod faults;
mod import;
mod settings;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

pub use config::Config;
pub use connect::Connect;
pub use faults::Faults;

use crate::cache::Cache;
use crate::engine::{LockTable, RETRY_DELAY, Session, bound_name, release_unused};
use crate::error::LockError;
use crate::jobs::Election;
use crate::locks::{Detached, Fenced, Guard, Lock, RwLock, validate};
use crate::protocol::{BackendError, Kind, LockInfo, Operation, Request};
use crate::runtime::with_timers;

const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection to a lock backend. Create one per process and clone it; clones share all state.
///
/// A client is closed when the tokio runtime that created it shuts down, so tests that each have a
/// runtime need a client each. The shutdown then blocks for up to a second, to release every lock
/// whose guard is gone. So does dropping the last clone of a client that
/// [`block_on`](crate::block_on) created. A shutdown cancels tasks, but not the `spawn_blocking`
/// work that they await, so run such work through [`Guard::with_blocking`].
///
/// # Under actix-web
///
/// Cache loads and `call_to_completion` work run on the runtime that created the client. Under
/// `#[actix_web::main]` that is one thread, however many workers serve requests. Create the client
/// on a multi-threaded runtime instead, and keep that alive:
///
/// ```rust
/// use lockwright::Client;
///
/// fn run(url: &str, serve: impl FnOnce(Client)) -> anyhow::Result<()> {
///     let runtime = tokio::runtime::Runtime::new()?;
///     let client = runtime.block_on(async { Client::connect(url).await })?;
///     serve(client.clone()); // calls `actix_web::rt::System::new().block_on(..)`
///     runtime.block_on(client.close());
///     Ok(())
/// }
/// ```
///
/// # What an exit releases
///
/// | Exit | Released | Waits for at most |
/// |---|---|---|
/// | [`close`](Self::close) | Every lock except those left by `keep_for` or `detach`, and those of work that outlasts the wait | Twice `unavailable_after` |
/// | The runtime shuts down, as when an async `main` returns or panics | Cache entries, locks retained by `keep_free`, queue entries and the locks of dropped tasks. Not the locks of an interrupted `call_to_completion`, whose write may be in flight | 1 s |
/// | A synchronous program drops its last `Client` | Cache entries, retained locks and dropped guards. Remaining locks and guards keep working | 1 s |
/// | `std::process::exit`, a fatal signal, or a synchronous client in a `static` | Nothing. The locks expire with their leases | |
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> anyhow::Result<()> {
/// # async fn charge_card() -> anyhow::Result<()> { Ok(()) }
/// let client = lockwright::Client::connect("memory://").await?; // or redis://127.0.0.1
/// client.lock("order:42").call_to_completion(|_| charge_card()).await?;
/// client.close().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    table: Arc<LockTable>,
    /// For synchronous programs, whose runtime never shuts down.
    _on_last_drop: Arc<ReleaseUnused>,
}

struct ReleaseUnused(Arc<Session>);

impl Drop for ReleaseUnused {
    fn drop(&mut self) {
        release_unused(&self.0);
    }
}

impl Client {
    fn new(table: Arc<LockTable>) -> Self {
        Self {
            _on_last_drop: Arc::new(ReleaseUnused(table.session.clone())),
            table,
        }
    }

    /// Returns a builder that connects to `url`, such as `redis://127.0.0.1`, when awaited. See
    /// [`Connect`] for the URL schemes and options.
    ///
    /// # Errors
    ///
    /// Awaiting the builder can fail with a [`ConnectError`](crate::ConnectError).
    pub fn connect(url: impl Into<String>) -> Connect {
        Connect::new(url.into())
    }

    /// Returns an exclusive lock. It is reentrant within [`Lock::call`] and its variants, and in the
    /// scope of an [`Owner`](crate::Owner).
    ///
    /// The tasks of one client share a queue position, and pass the lock among themselves without a
    /// request, for at most 10 ms once another client waits. [`label`](Lock::label),
    /// [`max_hold`](Lock::max_hold) and [`on_wait`](Lock::on_wait) turn that off. A lock under
    /// which [`call_to_completion`](Lock::call_to_completion) or [`transaction`](Lock::transaction)
    /// has run always returns to the server.
    #[doc(alias = "Mutex")]
    #[doc(alias = "ReentrantLock")]
    pub fn lock(&self, name: impl Into<String>) -> Lock {
        self.single(Kind::Exclusive, name)
    }

    /// Returns a fair lock: waiters acquire it in FIFO order.
    ///
    /// The order is guaranteed only if every client uses `fair_lock` for this name. Under
    /// contention, [`lock`](Client::lock) has higher throughput, because it is handed off between
    /// the tasks of one client without a request.
    ///
    /// # Queue positions
    ///
    /// On Redis, Sentinel and Cluster, a waiter returns to its position after an outage, a restart
    /// or a failover that ends within [`unavailable_after`](Connect::unavailable_after), even if
    /// the server loses its data. It can still lose its position in three ways:
    ///
    /// * **It returns too late.** The queue waits only a few seconds for a client, and not at all
    ///   if that client has let a hold or a handoff expire, or if a `try_lock` evicts it first.
    /// * **The queue does not wait for it.** After a restart from a snapshot, or a failover that
    ///   loses writes, the queue may not know that waiters are missing. Fair readers and the
    ///   waiters of a fair semaphore wait for each other only if the server has no data for their
    ///   lock. Otherwise those that return first take the free permits, and they can also take them
    ///   after a long outage without any loss of data.
    /// * **It is lost a second time.** A waiter returns only once, so a second restart without data
    ///   shuffles the jobs that have waited through both. A restart from a snapshot can lose a
    ///   waiter twice by itself, if it also puts a running job of the same client back into the
    ///   queue.
    ///
    /// Waiters return in the order of their attempts, so clocks that disagree can also reorder
    /// them.
    pub fn fair_lock(&self, name: impl Into<String>) -> Lock {
        self.single(Kind::Fair, name)
    }

    /// Returns a read/write lock.
    ///
    /// It also excludes [`lock`](Client::lock) with the same name. The Java clients of Redisson and
    /// Curator treat the two as different locks.
    pub fn rw_lock(&self, name: impl Into<String>) -> RwLock {
        RwLock::new(self.table.entry(name.into()))
    }

    /// Creates an empty cache of up to `capacity` entries, which writers in any process invalidate.
    /// Its keys are strings, unless you call [`Cache::keyed`].
    pub fn cache<T>(&self, name: impl Into<String>, capacity: usize) -> Cache<T> {
        Cache::new(self.table.clone(), bound_name(name.into()), capacity)
    }

    /// Returns a semaphore that admits up to `permits` holders.
    ///
    /// While it is held, acquiring it with a different size fails with [`LockError::Refused`]. Use
    /// [`Lock::resize`] to change the size.
    ///
    /// A semaphore is not reentrant: a nested call takes a further permit. Jobs that fill it and then
    /// need it again deadlock.
    pub fn semaphore(&self, name: impl Into<String>, permits: u32) -> Lock {
        self.single(Kind::Semaphore { limit: permits }, name)
    }

    /// Returns a multi-lock that acquires all of `names` or none of them.
    ///
    /// Concurrent calls do not deadlock, in whatever order they list the names. A call that has
    /// waited about a second for one name releases the others and retries, with a timeout that
    /// doubles so that it does not starve. [`Lock::all`] does the same for locks of any kind.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// # async fn transfer(_from: u64, _to: u64) -> anyhow::Result<()> { Ok(()) }
    /// let accounts = client.lock_all(["account:1", "account:2"]);
    /// accounts.call_to_completion(|_| transfer(1, 2)).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "MultiLock")]
    pub fn lock_all(&self, names: impl IntoIterator<Item = impl Into<String>>) -> Lock {
        Lock::on_all(
            &self.table,
            Kind::Exclusive,
            names.into_iter().map(Into::into),
        )
    }

    /// Returns a lock that acquires whichever of `names` is available first.
    /// [`Guard::name`] identifies it. A name that an enclosing call holds is preferred.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// let shard = client.lock_any((0..16).map(|n| format!("shard:{n}"))).await?;
    /// assert!(shard.name().starts_with("shard:"));
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "StripedLock")]
    pub fn lock_any(&self, names: impl IntoIterator<Item = impl Into<String>>) -> Lock {
        Lock::on_any(&self.table, names.into_iter().map(Into::into))
    }

    /// Returns a leader election, in which this client can campaign or observe.
    #[doc(alias = "LeaderElection")]
    pub fn election(&self, name: impl Into<String>) -> Election {
        Election::new(self.table.entry(name.into()))
    }

    /// Returns a stored value that rejects writes with a stale fencing token.
    pub fn fenced(&self, name: impl Into<String>) -> Fenced {
        Fenced::new(self.session().clone(), name.into())
    }

    /// Releases all locks, except those left by [`keep_for`](crate::Guard::keep_for) or
    /// [`detach`](crate::Guard::detach), and closes the client and its clones.
    ///
    /// Acquires fail with [`LockError::Closed`] from now on. The running work of
    /// [`Lock::call_to_completion`] and [`Lock::transaction`] is exempt, and has
    /// [`unavailable_after`](Connect::unavailable_after) to finish, which is 10 s by default. A
    /// [runner's](crate::JobRunner#stopping) running job has that time too, but can take no further lock.
    ///
    /// All other guards are then lost, so finish their work first. Their releases can take as long again,
    /// but are given up after 5 s without a reply. Afterwards, the client has no task or connection left.
    ///
    /// Without this call, the runtime's shutdown releases what it can. A guard that outlives the
    /// runtime is lost as [`Closed`](crate::LossReason::Closed). Its lock ends when it is dropped,
    /// or with its lease. The shutdown waits a second for its releases, which continue for up to a
    /// lease if the process keeps running. On Redis, they need up to five round trips, plus those of
    /// TLS and of selecting a database, so call this if the server is far away.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the releases continue even if it is dropped.
    pub async fn close(&self) {
        self.session().close().await;
    }

    /// Checks that the backend executes lock requests, and returns the round-trip time.
    ///
    /// This is meant for monitoring: it does not retry a request that has failed, and returns within two
    /// seconds. On Redlock it needs a majority, and on Redis Cluster it reaches one shard.
    /// It can fail while Redis waits for its holders, which takes up to 4 s after a restart or a failover.
    ///
    /// Keep it out of readiness and liveness checks: during an outage, it fails in every process at once.
    ///
    /// # Errors
    ///
    /// As for [`inspect`](Self::inspect).
    pub async fn ping(&self) -> Result<Duration, LockError> {
        self.session().ensure_open()?;
        let mut failure =
            BackendError::transient(format!("no reply to a ping within {PING_TIMEOUT:?}"));
        let ping = async {
            loop {
                let sent_at = Instant::now();
                match self.session().link.check_ready().await {
                    Err(error) if error.is_recovering() => failure = error,
                    result => return result.map(|()| sent_at.elapsed()),
                }
                sleep_until(sent_at + RETRY_DELAY).await;
            }
        };
        let result = with_timers(pin!(async { timeout(PING_TIMEOUT, ping).await })).await;
        Ok(result.unwrap_or(Err(failure))?)
    }

    /// Resumes a lock that [`Guard::detach`] left held, with the same fencing token. To release a
    /// detached lock, resume it and [`unlock`](Guard::unlock) the guard.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Lost`] if the handle has expired, was already resumed, or belongs to
    /// another namespace, and otherwise fails like [`Lock::lock`].
    ///
    /// # Cancel safety
    ///
    /// After cancellation or [`LockError::Unavailable`], the lock is either still detached or
    /// released. Calling this again tells which.
    pub async fn resume(&self, handle: &Detached) -> Result<Guard, LockError> {
        let guard = handle.resume(&self.table).await?;
        if let Some(ticket) = handle.fair_ticket() {
            self.election(guard.name()).continue_term(ticket, &guard).await?;
        }
        Ok(guard)
    }

    /// Lists the holders and waiters of the locks that match `pattern`, sorted by name.
    ///
    /// In the pattern, `*` matches any sequence of characters.
    ///
    /// etcd and ZooKeeper report when a holder requested the lock, and not when it was granted. ZooKeeper
    /// reports no remaining time. The Redisson format shows Java's waiters only for fair locks, and a pattern
    /// with `*` makes it scan every hash in the database.
    ///
    /// # Errors
    ///
    /// Fails if the client is closed, or the backend is unavailable or rejects the request.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// let guard = client.lock("order:42").await?;
    /// for lock in client.inspect("order:*").await? {
    ///     println!("{} has {} waiters", lock.name, lock.waiters.len());
    ///     client.force_release(&lock).await?;
    /// }
    /// guard.lost().await;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn inspect(&self, pattern: &str) -> Result<Vec<LockInfo>, LockError> {
        let locks = self.inspect_with_signals(pattern).await?;
        Ok(locks.into_iter().filter_map(LockInfo::without_signals).collect())
    }

    async fn inspect_with_signals(&self, pattern: &str) -> Result<Vec<LockInfo>, LockError> {
        validate::pattern(pattern)?;
        self.session().ensure_open()?;
        Ok(self.session().with_retry(|backend| backend.inspect(pattern)).await?)
    }

    /// Revokes the tickets that hold the lock in the snapshot `seen`. Their guards are lost.
    ///
    /// Tickets that were granted after the snapshot are not affected. However, one ticket can serve
    /// several tasks of its client through local handoff, shared reads or `keep_free`, so the guard
    /// that is lost may be newer than the snapshot.
    ///
    /// In the Redisson format, this also frees a lock that Java holds, but Java learns of that only when its
    /// `unlock` fails.
    ///
    /// On Redlock, a renewal can restore the hold if this call reaches the servers over 5 s apart (or a lease,
    /// if that is shorter), or if the holder misses their messages. Repeat the call with the same snapshot,
    /// because a new one could revoke the next holder.
    ///
    /// # Errors
    ///
    /// As for [`inspect`](Self::inspect). After an error or cancellation, only some of the tickets
    /// may have been revoked; it is safe to retry.
    #[doc(alias = "forceUnlock")]
    pub async fn force_release(&self, seen: &LockInfo) -> Result<(), LockError> {
        self.session().ensure_open()?;
        for holder in &seen.holders {
            let request = Request::for_ticket(&seen.name, &holder.ticket);
            self.session()
                .with_retry(|backend| backend.call(Operation::Revoke, &request))
                .await?;
        }
        Ok(())
    }

    /// Returns each server's address and diagnostics, for `lockwright doctor`.
    #[doc(hidden)]
    pub async fn info(&self) -> Result<Vec<(String, Result<String, LockError>)>, LockError> {
        let servers = self.session().with_retry(|backend| backend.server_info()).await?;
        Ok(servers
            .into_iter()
            .map(|server| (server.address, server.report.map_err(LockError::from)))
            .collect())
    }

    fn single(&self, kind: Kind, name: impl Into<String>) -> Lock {
        Lock::new(kind, [self.table.entry(name.into())])
    }

    fn session(&self) -> &Arc<Session> {
        &self.table.session
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("Client")
    }
}
