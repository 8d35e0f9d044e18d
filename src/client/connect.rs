//! The [`Connect`] builder.

use std::fmt::{self, Display};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use tokio::sync::OnceCell;
use tokio::task::LocalKey;

use super::Client;
use super::settings::{Options, PasswordSetting, Settings};
use crate::backend::Credentials;
use crate::engine::{IdlePolicy, LockTable, Session, SessionConfig, handshake_in_background};
use crate::error::ConnectError;
use crate::protocol::{BackendError, Event, Feature, TicketInfo};
use crate::runtime::CarriedKeys;

/// A builder for a [`Client`], returned by [`Client::connect`]. Await it to connect.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let client = lockwright::Client::connect("memory://")
///     .lease(Duration::from_secs(10))
///     .name("web-7")
///     .await?;
/// # Ok(())
/// # }
/// ```
///
/// # Backend notes
///
/// * **Redis** grants nothing for up to 4 s when it is new or may have lost data, and connecting
///   waits for that time to end. A new server on loopback takes about 0.3 s.
/// * **Redlock** clients must all use the same host names and the same lease. A server votes only
///   once it has been up for one lease, and connecting fails until a majority can vote.
/// * **Redisson** treats `lock`, `fair_lock` and `rw_lock` of one name as different kinds of lock,
///   as its Java clients do.
/// * **ZooKeeper** refuses an acquire whose enclosing call or owner holds that name as another kind of lock.
/// * **Memory** clients share locks if their URLs have the same name. Leases follow tokio's clock,
///   so tests can pause time.
///
#[doc = include_str!("../../docs/urls.md")]
///
/// ## Forms from other clients
///
/// | Form | Read as |
/// |---|---|
/// | `redis+sentinel://`, `redis+cluster://`, `redis-socket://`, `unix:/path` | `redis-sentinel://`, `redis-cluster://`, `redis+unix://` |
/// | Sentinel: `/0#group`, `/0?sentinelMasterId=group`, `/0?sentinelServiceName=group` | `/group/0` |
/// | Sentinel and Cluster: `node=host:port` | One more host |
/// | Other names of an option, such as `username`, `clientName`, `ssl_ca_certs`, `ssl-ca` or `unix_socket` | `user`, `name`, `ca`, `socket` |
/// | Common options for pools, timeouts, retries, encodings and statements, such as `max_connections`, `socket_timeout` or `prepared_statements` | No effect. Timeouts follow from the lease. To limit the wait for a lock, use `Lock::timeout` |
/// | The pool option `acquire_timeout` | No effect. The library logs a warning, because it looks like `Lock::timeout` |
/// | Options that select data, such as `keyPrefix` or `schema` | Rejected. Use `namespace` |
/// | Options that select a replica or could weaken security, such as `read_only` or `useSSL` | Rejected |
/// | The fragment `#insecure` | Rejected. Use `skip_verify=true` |
///
/// The crate's `src/url/dialects.rs` and `src/url/irrelevant.rs` list the other names and the
/// ignored options.
///
/// # Errors
///
/// * [`ConnectError::Invalid`] if the URL or an option is invalid, or outside a tokio runtime.
/// * [`ConnectError::Unavailable`] if no server responds within
///   [`unavailable_after`](Self::unavailable_after).
/// * [`ConnectError::Refused`] if the server rejects the client, or is a Redis that can evict held
///   locks (see `allow_eviction`).
#[must_use = "the client does not connect until this is awaited"]
pub struct Connect {
    pub(super) options: Options,
    idle_policy: IdlePolicy,
    carried_keys: CarriedKeys,
}

impl Connect {
    pub(super) fn new(url: String) -> Self {
        Self {
            options: Options {
                url,
                ..Options::default()
            },
            idle_policy: IdlePolicy::Release,
            carried_keys: CarriedKeys::default(),
        }
    }

    /// Sets the lease, which is how long the locks of a crashed client stay held.
    ///
    /// A watchdog renews the lease, so it does not limit how long a lock can be held. It must be
    /// between 1 second and 24 hours. The default is 30 seconds.
    ///
    /// # Timeouts and reconnects
    ///
    /// A holder renews its lease after a third of it. A connection that gets no reply within the
    /// *response timeout* is replaced. That timeout is a sixth of the shortest lease in use, from 1
    /// s to 10 s, and so 5 s by default. With a client lease of 6 s or more, there is time to
    /// detect a dead connection, skip an unreachable host and still renew. On Redis, a connection
    /// can be replaced after only 1 s, if the server answers a new one first.
    ///
    /// Connecting to one host may take a sixth of the client's lease, from 2 s to 5 s, and always 5
    /// s on Redis. The client waits at most 500 ms between attempts.
    ///
    /// All locks of a client share a connection, so give a very short
    /// [`Lock::lease`](crate::Lock::lease) its own client if the server can be slow. A cache's
    /// lease does not shorten the timeout.
    pub fn lease(mut self, length: Duration) -> Self {
        self.options.lease = Some(length.into());
        self
    }

    /// Sets the prefix of all keys. Clients share locks only within a namespace.
    ///
    /// A namespace has up to 64 ASCII letters, digits, `.`, `_`, `:` and `-`. The default is
    /// `lockwright`. On etcd, ZooKeeper and Redisson it is empty, so that lock names match those of
    /// other client libraries.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.options.namespace = Some(namespace.into());
        self
    }

    /// Sets the name that identifies this client in [`Client::inspect`], the CLI and the dashboard.
    ///
    /// A name has up to 64 ASCII letters, digits, `.`, `_` and `-`, and need not be unique. The
    /// default is the host name and the process ID.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.options.name = Some(name.into());
        self
    }

    /// Returns the client at once, and connects in the background, so that a service can start
    /// while its backend is down.
    ///
    /// Until the client has connected, it behaves as in any outage: requests are retried, and fail
    /// with [`LockError::Unavailable`](crate::LockError::Unavailable), or with
    /// [`LockError::Refused`](crate::LockError::Refused) while the server rejects the client. It
    /// never stops trying. [`Client::ping`] tells whether it has connected. A lock with
    /// [`fail_fast`](crate::Lock::fail_fast) stops waiting for the first connection once
    /// [`unavailable_after`](Self::unavailable_after) has passed.
    ///
    /// # Errors
    ///
    /// Returns [`ConnectError::Invalid`] if the URL or an option is invalid, or outside a tokio
    /// runtime, and [`ConnectError::Refused`] if the backend does not support an option.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = lockwright::Client::connect("memory://").lazy()?; // or redis://127.0.0.1
    /// client.lock("order:42").await?.unlock().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "connect_lazy")]
    pub fn lazy(self) -> Result<Client, ConnectError> {
        let (required, settings) = (self.required_feature(), self.options.resolve()?);
        let client = open(&settings, self.idle_policy, self.carried_keys, required)?;
        handshake_in_background(client.session(), settings.server(), required);
        Ok(client)
    }

    /// Sets how long connecting, and each later request, is retried while the backend does not
    /// respond.
    ///
    /// This does not limit the wait for a contended lock, or the 4 s in which Redis grants nothing
    /// after a restart or a failover. The default is 10 seconds.
    pub fn unavailable_after(mut self, limit: Duration) -> Self {
        self.options.unavailable_after = Some(limit.into());
        self
    }

    /// Sets a provider for a rotating password, such as a Vault secret.
    ///
    /// The provider overrides the URL's password. It is called for each new connection and must not
    /// block. That can happen in a task of the client, without your task-local values. The memory
    /// backend never calls it.
    ///
    /// To fetch a password asynchronously, or to replace it on a live connection, use
    /// [`credentials`](Self::credentials).
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let (rotate, token) = tokio::sync::watch::channel("first token".to_owned());
    /// let client = lockwright::Client::connect("memory://") // or rediss://user@host
    ///     .password(move || token.borrow().clone())
    ///     .await?;
    ///
    /// rotate.send_replace("second token".to_owned());
    /// # Ok(())
    /// # }
    /// ```
    pub fn password(mut self, password: impl Fn() -> String + Send + Sync + 'static) -> Self {
        self.options.password = Some(PasswordSetting::Function(Arc::new(password)));
        self
    }

    /// Sets an asynchronous provider of short-lived credentials, such as ElastiCache IAM or
    /// Microsoft Entra tokens. It replaces [`password`](Self::password) and the URL's password.
    ///
    /// The provider runs in a task on the client's runtime, without your task-local values. It is called
    /// for each new connection, at most once a second, and is cancelled after 30 seconds. While it fails
    /// or is slow, the previous credentials are used until they expire; after that its error counts as an
    /// outage.
    ///
    /// On Redis it is also called after half of the [remaining lifetime](Credentials::expires_in),
    /// or every five minutes if that is unknown, and the live connection is authenticated again.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn fetch_token() -> std::io::Result<String> { Ok("token".into()) }
    /// use lockwright::{Client, Credentials};
    /// use std::time::Duration;
    ///
    /// let client = Client::connect("memory://") // or rediss://host
    ///     .credentials(|| async {
    ///         let credentials = Credentials::new(fetch_token().await?).user("shop");
    ///         Ok::<_, std::io::Error>(credentials.expires_in(Duration::from_secs(900)))
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn credentials<F, E>(mut self, provider: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credentials, E>> + Send + 'static,
        E: Display + 'static,
    {
        let fetch = move || provider().map_err(|error| format!("{error:#}")).boxed();
        self.options.password = Some(PasswordSetting::Provider(Arc::new(fetch)));
        self
    }

    /// Uses the application's rustls 0.23 configuration instead of the URL options `ca`, `cert`,
    /// `key` and `skip_verify`. Available with a TLS feature.
    ///
    /// The URL must have a TLS scheme, except on PostgreSQL, where this makes TLS mandatory. The
    /// MySQL backend rejects it, because its driver configures rustls itself. The memory
    /// backend ignores it.
    ///
    /// Its verifier and certificate resolver run in tasks of the client, without your task-local values.
    ///
    /// A node of a Redis Cluster that is announced by IP address may present a certificate for a
    /// host name in the URL. Checking that takes a second TLS handshake, which the URL option
    /// `tls_name` avoids.
    #[cfg(feature = "any-tls")]
    #[cfg_attr(docsrs, doc(cfg(any(feature = "tls", feature = "tls-aws-lc-rs"))))]
    pub fn tls_config(
        mut self,
        config: impl Into<Arc<tokio_rustls::rustls::ClientConfig>>,
    ) -> Self {
        self.options.tls_config = Some(config.into());
        self
    }

    #[allow(dead_code, reason = "only some combinations of features need it")]
    pub(super) fn require_tls_config(mut self) -> Self {
        self.options.needs_tls_config = true;
        self
    }

    /// Sets how many Redis replicas must acknowledge a grant or a fenced write. The default is 0.
    ///
    /// Without this, locks exclude each other through a failover only under the conditions in
    /// `docs/backends/redis.md`. Set it if you cannot meet those, or if job records, fenced values
    /// or kept locks must survive a failover. This uses `WAIT` and is not consensus: if there are more
    /// than `count` replicas, one that lacks a write can be promoted. While there are fewer, no lock
    /// can be acquired, and held locks are lost when their leases expire.
    ///
    /// Waiting for replicas also delays the client's other requests. The memory backend ignores
    /// this option; PostgreSQL, MySQL, etcd and ZooKeeper reject it.
    pub fn replicas(mut self, count: u8) -> Self {
        self.options.replicas = Some(count);
        self
    }

    /// Sets how many requests this client's caches may have in flight to one server, however slowly it
    /// replies. It must be between 2 and 4096. The default is 2.
    ///
    /// When replies slow down, the client shrinks this *window*, so that a fleet's cache misses cannot
    /// overload the server. Raise the minimum if lookups are throttled although the delay has another
    /// cause, such as a slow disk or a busy connection pooler.
    ///
    /// ```text
    /// at least:  2 × missing keys per second in one client × the longest delay in seconds
    /// at most:   missing keys per second that the server can serve ÷ 2 ÷ clients
    /// ```
    ///
    /// Under overload, a lock request can wait behind the windows of all clients, and the upper
    /// bound keeps that to half a second. With a Redis that serves 6,000 misses a second, 20
    /// clients can use 150, and 500 clients only 6. If the two bounds conflict, the server is too
    /// slow for the fleet.
    ///
    /// Locks, writes and hits never wait for the window. A miss still waits for the server, so meet
    /// a shorter timeout with [`read_through_after`](crate::Cache::read_through_after).
    ///
    /// # Uneven delay
    ///
    /// Another application's slow commands, a disk or a pooler can delay the server too. While
    /// caches are being preloaded on a server that pauses, locks there can take about a second.
    ///
    /// Lookups can stay throttled although the server has room for them, if its delay is uneven but
    /// never short, or if their callers give up after less than about twice the longest pause. The
    /// client then logs `cache lookups are being throttled`. A higher minimum also helps if the
    /// disk of PostgreSQL or MySQL turns slow, when misses can otherwise queue for 6 to 14 s.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// // Ten processes, on a server that can serve 4,000 misses a second.
    /// let client = lockwright::Client::connect("memory://").min_cache_window(200).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn min_cache_window(mut self, requests: u32) -> Self {
        self.options.min_cache_window = Some(requests);
        self
    }

    /// Copies a task-local value, such as a tenant, into the tasks in which the client runs your code. Call
    /// it once for each key.
    ///
    /// Those tasks otherwise lack their caller's task-local values, so a pool's hook that reads the tenant
    /// would run their queries as no tenant, or as an earlier one.
    ///
    /// | This code | Gets the value of |
    /// |---|---|
    /// | The load of `get_with` and `get_many_with`, on each kind of cache, and its weigher | The lookup that starts the load |
    /// | A [refresh](crate::Cache::refresh_after) | The hit that starts it |
    /// | The work of [`call_to_completion`](crate::Lock::call_to_completion) and [`with_blocking`](crate::Guard::with_blocking) | Its caller |
    /// | The pool's hooks and an [`Adapter`](crate::sql::Adapter), when [`transaction`](crate::Lock::transaction) commits, rolls back, gets its connection after a hang-up, or looks up the outcome of a commit | Its caller |
    /// | The job of a [`JobRunner`](crate::JobRunner) | The caller that has spawned the runner |
    ///
    /// If that caller has no value, neither has its work. The value does not reach a task that you or your
    /// pool spawn, the `Drop` of a cached value, or the search for a fence that is not on the tenant's
    /// `search_path`. It is cloned for each poll, so put a large one into an `Arc`.
    ///
    /// **Make the tenant part of each cache key**, because lookups of one key share its load and its value.
    /// **Do not carry an open transaction**, because a load would cache its uncommitted changes.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// tokio::task_local! { static TENANT: i32; }
    ///
    /// let client = lockwright::Client::connect("memory://").carry(&TENANT).await?;
    /// let write = client.lock("invoices").call_to_completion(async |_| anyhow::Ok(TENANT.get()));
    /// assert_eq!(TENANT.scope(7, write).await?, 7);
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "task_local", alias = "tenant")]
    pub fn carry<V: Clone + Send + Sync + 'static>(mut self, key: &'static LocalKey<V>) -> Self {
        self.carried_keys.add(key);
        self
    }

    /// Retains released locks in this client until another client waits for them.
    ///
    /// Acquiring a retained lock needs no round trip, which suits locks that one process acquires
    /// repeatedly and others rarely. The trade-offs are:
    ///
    /// * Another client waits one extra round trip for a retained lock.
    /// * `try_lock` from another client, or through another kind of lock, finds it held.
    /// * If the process is killed, others wait for up to one lease.
    ///
    /// An idle lock is released after two thirds of a lease. Fair locks, semaphore permits and locks
    /// under which `call_to_completion` has run are never retained. The Redisson backend rejects this
    /// option.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = lockwright::Client::connect("memory://").keep_free().await?;
    /// for _ in 0..1000 {
    ///     // One iteration in 64 contacts the backend, to reserve more fencing tokens.
    ///     client.lock("basket:7").await?.unlock().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn keep_free(mut self) -> Self {
        self.idle_policy = IdlePolicy::Retain;
        self
    }

    /// Observes every handoff in the namespace and reports how long the new holder waited. Used by
    /// `lockwright dashboard`.
    #[doc(hidden)]
    pub async fn hand_overs(self, mut report: impl FnMut(Duration)) -> Result<(), ConnectError> {
        let settings = self.options.resolve()?;
        let mut observer = settings.kind.open_observer(settings.url, settings.backend)?;
        // Connection and permission errors surface only through a request.
        observer.backend.inspect("*").await?;
        while let Some(event) = observer.events.recv().await {
            // Redlock reports one server's handoff as `Recheck`.
            if let Event::Granted { ticket, .. } | Event::Recheck { ticket, .. } = event {
                let waiting_since = TicketInfo::new(&ticket, "", 0, 0).since;
                report(waiting_since.elapsed().unwrap_or_default());
            }
        }
        Ok(())
    }

    async fn connect(self) -> Result<Client, ConnectError> {
        let (required, settings) = (self.required_feature(), self.options.resolve()?);
        let client = open(&settings, self.idle_policy, self.carried_keys, required)?;
        let session = client.session();
        // A refusal can come from one host among several, or from a server that a host has named.
        let is_down = OnceCell::new();
        let is_refused = || settings.kind.is_refused_by_all(&settings.url.hosts);
        let may_give_up = |error: &BackendError| {
            settings.backend.fails_if_refused && error.is_connection_refused()
        };
        let ping = |_| async {
            match session.link.ping().await {
                Err(error) if may_give_up(&error) && *is_down.get_or_init(is_refused).await => {
                    Ok(Err(error))
                }
                // Listings need not wait for the holders.
                Err(error) if error.is_recovering() && settings.backend.is_secondary => Ok(Ok(())),
                result => result.map(Ok),
            }
        };
        session.with_retry(ping).await??;
        // The server may support less than its backend does in general.
        if let Some(feature) = required {
            session.capabilities().require(feature)?;
        }
        Ok(client)
    }

    #[cfg(feature = "cli")]
    pub(super) fn resolved_namespace(self) -> Result<String, ConnectError> {
        Ok(self.options.resolve()?.backend.namespace)
    }

    fn required_feature(&self) -> Option<Feature> {
        (self.idle_policy == IdlePolicy::Retain).then_some(Feature::ContentionEvents)
    }
}

/// Starts the client's tasks, without waiting for the backend.
fn open(
    settings: &Settings,
    idle_policy: IdlePolicy,
    carried_keys: CarriedKeys,
    required: Option<Feature>,
) -> Result<Client, ConnectError> {
    settings.warnings.iter().for_each(crate::telemetry::duration_without_unit);
    let backend = settings.kind.open(settings.url.clone(), &settings.backend)?;
    let standby = settings.standby(&backend.backend);
    #[cfg(feature = "metrics")]
    crate::telemetry::describe_metrics();

    let config = SessionConfig {
        client_id: settings.backend.client_id.clone(),
        namespace: settings.custom_namespace(),
        lease: settings.backend.lease,
        unavailable_after: settings.unavailable_after,
        min_cache_window: settings.min_cache_window,
    };
    let session = Session::start(backend, config);
    if let Some(open) = standby {
        session.standby.enable(open);
    }
    if let Some(feature) = required {
        session.capabilities().require(feature)?;
    }
    let table = LockTable::new(session, idle_policy);
    table.carried_keys.get_or_init(|| carried_keys);
    Ok(Client::new(table))
}

/// Omits the URL and the providers, which can contain a password.
impl fmt::Debug for Connect {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let options = &self.options;
        f.debug_struct("Connect")
            .field("lease", &options.lease.map(|it| it.length))
            .field(
                "unavailable_after",
                &options.unavailable_after.map(|it| it.length),
            )
            .field("namespace", &options.namespace)
            .field("name", &options.name)
            .field("replicas", &options.replicas)
            .field("keep_free", &(self.idle_policy == IdlePolicy::Retain))
            .finish_non_exhaustive()
    }
}

impl IntoFuture for Connect {
    type Output = Result<Client, ConnectError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.connect())
    }
}
