//! Server addresses and credentials, parsed from a URL.

use std::sync::Arc;
use std::time::Duration;

use super::advice::Advice;
use super::epoch::Epochs;
use super::eviction::{Eviction, Protection};
use super::exit::Exit;
use super::polling::Polling;
use super::primary::authority::Peers;
use super::token_scale::TokenScale;
use super::voters::Voters;
use crate::backend::credentials::PasswordSource;
use crate::backend::net::AddressRotation;
use crate::backend::options::{BackendOptions, missing_feature};
use crate::backend::policy::ConnectionPolicy;
use crate::error::ConnectError;
use crate::protocol::CloseSignal;
use crate::telemetry::FullServerLog;
#[cfg(feature = "any-tls")]
use crate::tls::TlsOptions;
use crate::url::{Address, HostPort, Topology, Transport, Url, default_port, fixed_password};

/// How long a server may go without replying, not counting latency, before it counts as
/// unavailable. The connection policy decides when its socket is closed.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The time allowed for opening a connection, and again for authenticating and subscribing. Each
/// phase takes up to four round trips.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub const DEFAULT_PORT: u16 = default_port::REDIS;
const DEFAULT_SENTINEL_PORT: u16 = default_port::SENTINEL;

/// How to connect to a server.
#[derive(Clone)]
pub struct ServerConfig {
    /// With Sentinel or a cluster, this is the URL's first host until discovery replaces it.
    pub address: Address,
    /// The order of the IP addresses of all hosts.
    pub rotation: AddressRotation,
    pub discovery: Discovery,
    pub user: Option<String>,
    pub password: Option<PasswordSource>,
    pub database: Option<u8>,
    /// A server that started more recently is not used, because it may have lost live holds.
    pub min_uptime: Option<Duration>,
    /// How many replicas must acknowledge a grant or a fenced write.
    pub replicas: u8,
    /// Shared by the connections of a Redlock client.
    pub voters: Option<Arc<Voters>>,
    pub token_scale: TokenScale,
    pub advice: Advice,
    pub response_timeout: Duration,
    pub fails_if_refused: bool,
    /// Set if the connections only send the releases of a client whose runtime has shut down.
    pub exit: Option<Exit>,
    pub policy: ConnectionPolicy,
    pub polling: Polling,
    /// Not for Redlock, the Redisson format, or an observer.
    pub epochs: Option<Arc<Epochs>>,
    pub eviction: Arc<Eviction>,
    pub full_server_log: Arc<FullServerLog>,
    /// Only on a cluster, once the client has opened it.
    pub peers: Option<Arc<dyn Peers>>,
    /// Ends every connection that is opened with this configuration or a copy of it.
    pub close_signal: CloseSignal,
    #[cfg(feature = "any-tls")]
    pub tls: Option<TlsOptions>,
}

/// How the servers that store the locks are found.
#[derive(Clone)]
pub enum Discovery {
    Direct,
    Sentinel(SentinelConfig),
    Cluster { seeds: Vec<Address> },
}

impl Discovery {
    pub fn topology(&self) -> Topology {
        match self {
            Self::Direct => Topology::Standalone,
            Self::Sentinel(_) => Topology::Sentinel,
            Self::Cluster { .. } => Topology::Cluster,
        }
    }
}

#[derive(Clone)]
pub struct SentinelConfig {
    pub sentinels: Vec<ServerConfig>,
    /// The name under which the Sentinels monitor the primary.
    pub group: String,
}

impl ServerConfig {
    /// Parses a URL, and consumes the options that apply to it.
    pub fn from_url(
        url: &mut Url,
        options: &BackendOptions,
        topology: Topology,
        transport: Transport,
    ) -> Result<Self, ConnectError> {
        match topology {
            Topology::Standalone => Self::direct(
                take_standalone_address(url, transport)?,
                url,
                options,
                transport,
            ),
            Topology::Sentinel => Self::sentinel(url, options, transport),
            Topology::Cluster => Self::cluster(url, options, transport),
        }
    }

    /// Configures a connection to `address` with the URL's credentials, database and TLS options.
    pub fn direct(
        address: Address,
        url: &mut Url,
        options: &BackendOptions,
        transport: Transport,
    ) -> Result<Self, ConnectError> {
        let use_tls = transport == Transport::Tls;
        if use_tls && !cfg!(feature = "any-tls") {
            // The drivers would otherwise send the password in plain text.
            return Err(missing_feature("tls"));
        }
        if url.user.is_some() && options.password.is_none() {
            // Redis clients disagree on whether `word@host` names a user or a password.
            return Err(ConnectError::invalid(
                "the URL has a user but no password: \
                 expected user:password@host or :password@host",
            ));
        }
        Ok(Self {
            address,
            rotation: AddressRotation::default(),
            discovery: Discovery::Direct,
            user: url.user.clone(),
            password: options.password.clone(),
            database: take_database(url)?,
            min_uptime: None,
            replicas: options.replicas,
            voters: None,
            token_scale: TokenScale::NATIVE,
            advice: Advice::for_url(url)?,
            response_timeout: RESPONSE_TIMEOUT,
            fails_if_refused: options.fails_if_refused,
            exit: None,
            policy: ConnectionPolicy::for_lease(options.lease),
            polling: Polling::default(),
            epochs: None,
            eviction: Arc::new(Eviction::from_url(url, options)?),
            full_server_log: Arc::default(),
            peers: None,
            close_signal: CloseSignal::default(),
            #[cfg(feature = "any-tls")]
            tls: use_tls.then(|| TlsOptions::from_url(url)).transpose()?,
        })
    }

    pub fn for_exit(&self, exit: Exit) -> Self {
        Self {
            exit: Some(exit),
            // A server that is down must not delay the exit.
            fails_if_refused: true,
            close_signal: CloseSignal::default(),
            ..self.clone()
        }
    }

    fn sentinel(
        url: &mut Url,
        options: &BackendOptions,
        transport: Transport,
    ) -> Result<Self, ConnectError> {
        if url.hosts.is_empty() || url.path.is_empty() {
            return Err(ConnectError::invalid(format!(
                "invalid Sentinel URL: expected {}-sentinel://host1,host2,host3/group[/db]",
                Advice::for_url(url)?.scheme()
            )));
        }
        let group = url.path.remove(0);
        let addresses = Address::parse_all_tcp(&url.hosts, DEFAULT_SENTINEL_PORT)?;
        let mut primary = Self::direct(addresses[0].clone(), url, options, transport)?;
        // Sentinels share the primary's TLS options, but have their own credentials.
        let sentinel = Self {
            user: url.take_option("sentinel_user"),
            password: url
                .take_option("sentinel_password")
                .map(|password| PasswordSource::Url(fixed_password(password))),
            database: None,
            ..primary.clone()
        };
        let sentinels =
            addresses.into_iter().map(|address| sentinel.with_address(address)).collect();
        primary.discovery = Discovery::Sentinel(SentinelConfig { sentinels, group });
        Ok(primary)
    }

    fn cluster(
        url: &mut Url,
        options: &BackendOptions,
        transport: Transport,
    ) -> Result<Self, ConnectError> {
        if url.hosts.is_empty() || !url.path.is_empty() {
            return Err(ConnectError::invalid(format!(
                "invalid cluster URL: expected {}-cluster://host1,host2 without a database",
                Advice::for_url(url)?.scheme()
            )));
        }
        let seeds = Address::parse_all_tcp(&url.hosts, DEFAULT_PORT)?;
        let mut config = Self::direct(seeds[0].clone(), url, options, transport)?;
        #[cfg(feature = "any-tls")]
        for seed in &seeds {
            if let (Some(tls), Address::Tcp(seed)) = (&mut config.tls, seed) {
                tls.accept_for_ip_addresses(&seed.host);
            }
        }
        config.discovery = Discovery::Cluster { seeds };
        Ok(config)
    }

    /// Pinned keys need the sweep, which only a client with epochs runs.
    pub fn protection(&self) -> Protection {
        match self.epochs {
            Some(_) => Protection::Pin,
            None => Protection::Nothing,
        }
    }

    pub fn with_address(&self, address: Address) -> Self {
        Self {
            address,
            ..self.clone()
        }
    }
}

/// Returns the URL's only address. A socket path is consumed, so it is not read as a database.
fn take_standalone_address(url: &mut Url, transport: Transport) -> Result<Address, ConnectError> {
    let advice = Advice::for_url(url)?;
    let scheme = advice.scheme();
    match (transport, url.hosts.as_slice()) {
        #[cfg(unix)]
        (Transport::Unix, []) if !url.path.is_empty() => {
            let segments = std::mem::take(&mut url.path);
            Ok(Address::Unix(
                std::path::PathBuf::from(format!("/{}", segments.join("/"))).into(),
            ))
        }
        (Transport::Tcp | Transport::Tls, [host]) => {
            HostPort::parse(host, DEFAULT_PORT).map(Address::Tcp)
        }
        #[cfg(not(unix))]
        (Transport::Unix, _) => Err(ConnectError::invalid(format!(
            "Unix sockets are not supported on this system (use {scheme}://host)"
        ))),
        #[cfg(unix)]
        (Transport::Unix, _) => Err(ConnectError::invalid(format!(
            "invalid Redis URL: expected {scheme}+unix:///path"
        ))),
        _ => Err(ConnectError::invalid(format!(
            "invalid Redis URL: expected {scheme}://host (for several hosts, {})",
            advice.for_several_hosts()
        ))),
    }
}

fn take_database(url: &mut Url) -> Result<Option<u8>, ConnectError> {
    let database = if url.path.is_empty() {
        url.take_option("db")
    } else {
        Some(url.path.join("/"))
    };
    database.map(|number| number.parse()).transpose().map_err(|_| {
        ConnectError::invalid("invalid database in the URL: expected a number from 0 to 255")
    })
}
