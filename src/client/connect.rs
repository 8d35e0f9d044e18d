//! The [`Connect`] builder, and the validation of its options.

use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use tokio::runtime::{Handle, RuntimeFlavor};
use uuid::Uuid;

use super::Client;
use crate::backend::{BackendOptions, Credentials, Fetch, PasswordSource, Provider};
use crate::engine::{IdlePolicy, LockTable, OpenStandby, Session, SessionConfig};
use crate::error::ConnectError;
use crate::protocol::{Backend, BackendError, Event, Feature, MAX_LEASE, MIN_LEASE, TicketInfo};
use crate::url::{BackendKind, Password, Url};

const DEFAULT_LEASE: Duration = Duration::from_secs(30);
const DEFAULT_UNAVAILABLE_AFTER: Duration = Duration::from_secs(10);
const DEFAULT_NAMESPACE: &str = "lockwright";
const MAX_IDENTIFIER_LEN: usize = 64;
/// Leaves room for the process ID in the default client name.
const MAX_HOST_NAME_LEN: usize = 48;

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
/// * **Redlock** clients must all use the same host names and the same lease. A server votes only
///   once it has been up for one lease, and connecting fails until a majority can vote.
/// * **Redisson** treats `lock`, `fair_lock` and `rw_lock` of one name as different kinds of lock,
///   and **ZooKeeper** does so for `lock` and `rw_lock`, as the Java clients do.
/// * **Memory** clients share locks if their URLs have the same name. Leases follow tokio's clock,
///   so tests can pause time.
///
#[doc = include_str!("../../docs/urls.md")]
///
/// # Errors
///
/// * [`ConnectError::Invalid`] if the URL or an option is invalid, or outside a tokio runtime.
/// * [`ConnectError::Unavailable`] if no server responds within
///   [`unavailable_after`](Self::unavailable_after).
/// * [`ConnectError::Refused`] if the server rejects the client.
#[must_use = "the client does not connect until this is awaited"]
pub struct Connect {
    url: String,
    lease: Option<Duration>,
    namespace: Option<String>,
    name: Option<String>,
    password: Option<PasswordSetting>,
    #[cfg(feature = "any-tls")]
    tls_config: Option<Arc<tokio_rustls::rustls::ClientConfig>>,
    /// The settings were imported from a client whose certificates could not be read.
    #[cfg_attr(not(feature = "any-tls"), allow(dead_code))]
    needs_tls_config: bool,
    unavailable_after: Option<Duration>,
    replicas: Option<u8>,
    idle_policy: IdlePolicy,
    /// Whether a refused connection ends the handshake.
    pub(super) fails_fast: bool,
}

enum PasswordSetting {
    Function(Password),
    Provider(Fetch),
}

/// The builder's options, merged with those of the URL and validated.
struct Settings {
    kind: BackendKind,
    /// Only the backend-specific options remain in it.
    url: Url,
    backend: BackendOptions,
    unavailable_after: Duration,
}

impl Connect {
    pub(super) fn new(url: String) -> Self {
        Self {
            url,
            lease: None,
            namespace: None,
            name: None,
            password: None,
            #[cfg(feature = "any-tls")]
            tls_config: None,
            needs_tls_config: false,
            fails_fast: false,
            unavailable_after: None,
            replicas: None,
            idle_policy: IdlePolicy::Release,
        }
    }

    /// Sets the lease, which is how long the locks of a crashed client stay held.
    ///
    /// A watchdog renews the lease, so it does not limit how long a lock can be held. It must be
    /// between 1 second and 24 hours. The default is 30 seconds.
    pub fn lease(mut self, length: Duration) -> Self {
        self.lease = Some(length);
        self
    }

    /// Sets the prefix of all keys. Clients share locks only within a namespace.
    ///
    /// A namespace has up to 64 ASCII letters, digits, `.`, `_`, `:` and `-`. The default is
    /// `lockwright`. On etcd, ZooKeeper and Redisson it is empty, so that lock names match those of
    /// other client libraries.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = Some(namespace.into());
        self
    }

    /// Sets the name that identifies this client in [`Client::inspect`], the CLI and the dashboard.
    ///
    /// A name has up to 64 ASCII letters, digits, `.`, `_` and `-`, and need not be unique. The
    /// default is the host name and the process ID.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets a provider for a rotating password, such as a Vault secret.
    ///
    /// The provider overrides the URL's password. It is called for each new connection and must not
    /// block. To fetch a password asynchronously, or to replace it on a live connection, use
    /// [`credentials`](Self::credentials). The memory backend never calls it.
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
        self.password = Some(PasswordSetting::Function(Arc::new(password)));
        self
    }

    /// Sets an asynchronous provider of short-lived credentials, such as ElastiCache IAM or
    /// Microsoft Entra tokens. It replaces [`password`](Self::password) and the URL's password.
    ///
    /// The provider runs on the client's runtime, at most once a second, and is cancelled after 30
    /// seconds. It is called for each new connection. While it fails or is slow, the previous
    /// credentials are used until they expire; after that its error counts as an outage.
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
        self.password = Some(PasswordSetting::Provider(Arc::new(fetch)));
        self
    }

    /// Uses the application's rustls 0.23 configuration instead of the URL options `ca`, `cert`,
    /// `key` and `skip_verify`. Available with a TLS feature.
    ///
    /// The URL must have a TLS scheme, except on PostgreSQL, where this makes TLS mandatory. The
    /// MySQL backend rejects it, because its driver configures rustls itself. The memory
    /// backend ignores it.
    #[cfg(feature = "any-tls")]
    pub fn tls_config(
        mut self,
        config: impl Into<Arc<tokio_rustls::rustls::ClientConfig>>,
    ) -> Self {
        self.tls_config = Some(config.into());
        self
    }

    #[allow(dead_code, reason = "only some combinations of features need it")]
    pub(super) fn require_tls_config(mut self) -> Self {
        self.needs_tls_config = true;
        self
    }

    /// Sets how long connecting, and each later request, is retried while the backend does not
    /// respond.
    ///
    /// This does not limit the wait for a contended lock. The default is 10 seconds.
    pub fn unavailable_after(mut self, limit: Duration) -> Self {
        self.unavailable_after = Some(limit);
        self
    }

    /// Sets how many Redis replicas must acknowledge a grant or a fenced write. The default is 0.
    ///
    /// A lock then survives a failover to one of those replicas. This uses `WAIT` and is not
    /// consensus: if there are more than `count` replicas, one that lacks the lock can be promoted.
    /// While there are fewer, no lock can be acquired, and held locks are lost when their leases
    /// expire.
    ///
    /// Waiting for replicas also delays the client's other requests. The memory backend ignores
    /// this option; PostgreSQL, MySQL, etcd and ZooKeeper reject it.
    pub fn replicas(mut self, count: u8) -> Self {
        self.replicas = Some(count);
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
    /// An idle lock is released after two thirds of a lease. Fair locks and semaphore permits are
    /// never retained. The Redisson backend rejects this option.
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

    /// Returns the client at once, and connects in the background, so that a service can start
    /// while its backend is down.
    ///
    /// Until the client has connected, it behaves as in any outage: requests are retried, and fail
    /// with [`LockError::Unavailable`](crate::LockError::Unavailable), or with
    /// [`LockError::Refused`](crate::LockError::Refused) while the server rejects the client. It
    /// never stops trying. [`Client::ping`] tells whether it is ready.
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
        let required = self.required_feature();
        let client = self.open()?;
        client.session().handshake_in_background(required);
        Ok(client)
    }

    /// Observes every handoff in the namespace and reports how long the new holder waited. Used by
    /// `lockwright dashboard`.
    #[doc(hidden)]
    pub async fn hand_overs(self, mut report: impl FnMut(Duration)) -> Result<(), ConnectError> {
        let settings = self.resolve()?;
        let mut observer = settings
            .kind
            .open_observer(settings.url, settings.backend)?;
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
        let (required, fails_fast) = (self.required_feature(), self.fails_fast);
        let client = self.open()?;
        let session = client.session();
        let stop_if_refused = |result: Result<(), BackendError>| match result {
            Err(error) if fails_fast && error.is_connection_refused() => Ok(Err(error)),
            result => result.map(Ok),
        };
        session
            .with_retry(|_| session.ping().map(stop_if_refused))
            .await??;
        // The server may support less than its backend does in general.
        if let Some(feature) = required {
            session.capabilities().require(feature)?;
        }
        Ok(client)
    }

    #[cfg(feature = "cli")]
    pub(super) fn resolved_namespace(self) -> Result<String, ConnectError> {
        Ok(self.resolve()?.backend.namespace)
    }

    fn required_feature(&self) -> Option<Feature> {
        (self.idle_policy == IdlePolicy::Retain).then_some(Feature::ContentionEvents)
    }

    /// Validates the settings and starts the client's tasks, without waiting for the backend.
    fn open(self) -> Result<Client, ConnectError> {
        let (idle_policy, required) = (self.idle_policy, self.required_feature());
        let settings = self.resolve()?;
        let backend = settings
            .kind
            .open(settings.url.clone(), &settings.backend)?;
        let standby = settings.standby(&backend.backend);
        #[cfg(feature = "metrics")]
        crate::telemetry::describe_metrics();

        let config = SessionConfig {
            client_id: settings.backend.client_id,
            lease: settings.backend.lease,
            unavailable_after: settings.unavailable_after,
        };
        let session = Session::start(backend, config);
        if let Some(open) = standby {
            session.set_standby(open);
        }
        if let Some(feature) = required {
            session.capabilities().require(feature)?;
        }
        Ok(Client::new(LockTable::new(session, idle_policy)))
    }

    fn resolve(self) -> Result<Settings, ConnectError> {
        if Handle::try_current().is_err() {
            return Err(ConnectError::invalid(
                "cannot connect outside a tokio runtime (start one, or use lockwright::block_on)",
            ));
        }
        let mut url = Url::parse(&self.url)?;
        let kind = BackendKind::from_scheme(&url.scheme)?;
        #[cfg(feature = "any-tls")]
        {
            if self.needs_tls_config && self.tls_config.is_none() {
                return Err(ConnectError::invalid(
                    "cannot read the certificates of the Redis client (pass them with `tls_config`)",
                ));
            }
            url.tls_config = self.tls_config.filter(|_| kind != BackendKind::Memory);
        }

        // Consume each URL option even if it is overridden, or it would be rejected as unknown.
        let lease = self.lease.or(url.take_duration("lease")?);
        let unavailable_after = self
            .unavailable_after
            .or(url.take_duration("unavailable_after")?);
        let replicas = self.replicas.or(take_replicas(&mut url)?);
        let namespace = self.namespace.or(url.take_option("namespace"));
        let name = self.name.or(url.take_option("name"));

        let backend = BackendOptions {
            lease: validate_lease(lease.unwrap_or(DEFAULT_LEASE))?,
            namespace: resolve_namespace(namespace, kind)?,
            client_id: new_client_id(&name.unwrap_or_else(default_client_name))?,
            password: match self.password {
                Some(PasswordSetting::Function(function)) => {
                    Some(PasswordSource::Function(function))
                }
                Some(PasswordSetting::Provider(fetch)) => {
                    Some(PasswordSource::Provider(Provider::new(fetch)))
                }
                None => url.password.clone().map(PasswordSource::Url),
            },
            fails_fast: self.fails_fast,
            replicas: replicas.unwrap_or(0),
        };
        Ok(Settings {
            kind,
            url,
            backend,
            unavailable_after: unavailable_after.unwrap_or(DEFAULT_UNAVAILABLE_AFTER),
        })
    }
}

impl Settings {
    /// Chooses how requests reach the server while the client's runtime is blocked or gone.
    fn standby(&self, backend: &Arc<dyn Backend>) -> Option<OpenStandby> {
        if self.kind.transport().is_some() {
            // A Redis connection runs on the client's runtime, so this needs one of its own.
            let (kind, url, mut options) = (self.kind, self.url.clone(), self.backend.clone());
            options.client_id += ".standby";
            options.fails_fast = true;
            let open = move || Some(kind.open(url.clone(), &options).ok()?.backend);
            return Some(Arc::new(open));
        }
        // Memory leases follow the runtime's clock. If that can be paused, no other thread shares it.
        let is_pausable = Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread;
        if self.kind == BackendKind::Memory && is_pausable {
            return None;
        }
        let backend = backend.clone();
        Some(Arc::new(move || Some(backend.clone())))
    }
}

impl IntoFuture for Connect {
    type Output = Result<Client, ConnectError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.connect())
    }
}

fn take_replicas(url: &mut Url) -> Result<Option<u8>, ConnectError> {
    let count = url.take_option("replicas").map(|count| count.parse());
    count.transpose().map_err(|_| {
        ConnectError::invalid("invalid URL option `replicas`: expected a number from 0 to 255")
    })
}

fn validate_lease(lease: Duration) -> Result<Duration, ConnectError> {
    if !(MIN_LEASE..=MAX_LEASE).contains(&lease) {
        return Err(ConnectError::invalid(format!(
            "invalid lease {lease:?}: expected a duration from 1s to 24h"
        )));
    }
    Ok(lease)
}

fn resolve_namespace(namespace: Option<String>, kind: BackendKind) -> Result<String, ConnectError> {
    match namespace.as_deref() {
        None | Some("") if kind.shares_locks_with_other_libraries() => Ok(String::new()),
        None => Ok(DEFAULT_NAMESPACE.to_owned()),
        Some(namespace) if is_identifier(namespace, "._:-") => Ok(namespace.to_owned()),
        Some(_) => Err(ConnectError::invalid(
            "invalid namespace: expected 1 to 64 ASCII letters, digits, '.', '_', ':' or '-'",
        )),
    }
}

fn new_client_id(name: &str) -> Result<String, ConnectError> {
    if !is_identifier(name, "._-") {
        return Err(ConnectError::invalid(
            "invalid client name: expected 1 to 64 ASCII letters, digits, '.', '_' or '-'",
        ));
    }
    // Use OS randomness: an application that seeds `fastrand` would otherwise get duplicate IDs.
    let (random, _) = Uuid::new_v4().as_u64_pair();
    Ok(format!("{name}-{random:016x}"))
}

fn default_client_name() -> String {
    let mut host = gethostname::gethostname()
        .to_string_lossy()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    host.truncate(MAX_HOST_NAME_LEN);
    format!("{host}-{}", std::process::id())
}

fn is_identifier(text: &str, punctuation: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    (1..=MAX_IDENTIFIER_LEN).contains(&text.len()) && text.chars().all(is_allowed)
}
