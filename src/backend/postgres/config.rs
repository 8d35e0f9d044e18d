//! The connection settings, parsed from a libpq URL.

use std::time::Duration;

use tokio_postgres::config::ChannelBinding;

use super::encryption::Encryption;
use crate::backend::credentials::PasswordSource;
use crate::backend::options::BackendOptions;
use crate::backend::policy::ConnectionPolicy;
use crate::error::ConnectError;
use crate::url::{Address, Url, default_port};

const DEFAULT_PORT: u16 = default_port::POSTGRES;
const DEFAULT_USER: &str = "postgres";

/// The valid URL options, for error messages.
pub const OPTIONS: &[&str] = &[
    "host",
    "port",
    "dbname",
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "ssl",
    "ca",
    "cert",
    "key",
    "tls_name",
    "skip_verify",
    "channel_binding",
    "connect_timeout",
    "application_name",
    "options",
    "target_session_attrs",
    "gssencmode",
    "sslnegotiation",
    "pgbouncer",
    "pipeline",
];

pub struct Config {
    pub hosts: Vec<Address>,
    /// The parameters of the startup handshake, except for the password and TLS.
    pub startup: tokio_postgres::Config,
    pub password: Option<PasswordSource>,
    pub encryption: Encryption,
    pub policy: ConnectionPolicy,
    /// Overrides that of the policy.
    connect_timeout: Option<Duration>,
    /// The URL states that no pooler shares the session with other clients.
    pub has_own_session: bool,
    /// Whether statements may overlap. By default, they do unless the session is shared.
    pub pipeline: Option<bool>,
    pub client_id: String,
}

impl Config {
    pub fn connect_timeout(&self) -> Duration {
        self.connect_timeout.unwrap_or_else(|| self.policy.connect_timeout())
    }

    pub fn from_url(url: &mut Url, options: &BackendOptions) -> Result<Self, ConnectError> {
        let hosts: Vec<_> = url
            .hosts
            .iter()
            .map(|host| Address::parse(host, DEFAULT_PORT))
            .collect::<Result<_, _>>()?;
        if url.path.len() != 1 {
            return Err(ConnectError::invalid(
                "invalid PostgreSQL URL: expected postgres://user:password@host/database",
            ));
        }
        if options.replicas > 0 {
            return Err(ConnectError::invalid(
                "the PostgreSQL backend does not support `replicas` \
                 (set synchronous_standby_names on the server)",
            ));
        }
        let connect_timeout = take_connect_timeout(url)?;
        // Prisma's name for a transaction pooler.
        let is_pooled = url.take_bool("pgbouncer")?;
        let pipeline = url.take_bool("pipeline")?;
        take_redundant_options(url)?;
        let startup = take_startup_options(url, &options.client_id)?;
        Ok(Self {
            hosts,
            password: options.password.clone(),
            encryption: Encryption::from_url(url, startup.get_channel_binding())?,
            startup,
            policy: ConnectionPolicy::for_lease(options.lease),
            connect_timeout,
            has_own_session: is_pooled == Some(false),
            pipeline,
            client_id: options.client_id.clone(),
        })
    }
}

fn take_startup_options(
    url: &mut Url,
    client_id: &str,
) -> Result<tokio_postgres::Config, ConnectError> {
    let user = url.user.clone();
    let channel_binding = url.take_choice(
        "channel_binding",
        &[
            ("disable", ChannelBinding::Disable),
            ("prefer", ChannelBinding::Prefer),
            ("require", ChannelBinding::Require),
        ],
    )?;
    let mut startup = tokio_postgres::Config::new();
    startup
        .dbname(&url.path[0])
        .user(user.as_deref().unwrap_or(DEFAULT_USER))
        .application_name(url.take_option("application_name").as_deref().unwrap_or(client_id))
        .channel_binding(channel_binding.unwrap_or(ChannelBinding::Prefer));
    if let Some(options) = url.take_option("options") {
        startup.options(options);
    }
    Ok(startup)
}

/// In libpq, 0 means no limit. Here it selects the default, because a hung attempt would otherwise
/// keep the client from ever reconnecting.
fn take_connect_timeout(url: &mut Url) -> Result<Option<Duration>, ConnectError> {
    match url.take_option("connect_timeout").map(|text| text.parse::<u32>()) {
        None | Some(Ok(0)) => Ok(None),
        Some(Ok(seconds)) => Ok(Some(Duration::from_secs(seconds.into()))),
        Some(Err(_)) => Err(ConnectError::invalid(
            "invalid URL option `connect_timeout`: expected a number of seconds",
        )),
    }
}

/// Accepts the values that allow what the client does anyway.
fn take_redundant_options(url: &mut Url) -> Result<(), ConnectError> {
    let options: [(&str, &[&str]); 3] = [
        ("target_session_attrs", &["any", "read-write", "primary"]),
        ("gssencmode", &["disable", "prefer"]),
        ("sslnegotiation", &["postgres"]),
    ];
    for (name, values) in options {
        url.take_choice(
            name,
            &Vec::from_iter(values.iter().map(|&value| (value, ()))),
        )?;
    }
    Ok(())
}
