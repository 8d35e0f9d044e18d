//! The connection settings, parsed from a URL.

use std::time::Duration;

use super::abandoned::AbandonedHandshakes;
use super::keys::Keys;
use super::ssl_mode::SslMode;
use crate::backend::credentials::PasswordSource;
use crate::backend::options::BackendOptions;
use crate::backend::policy::ConnectionPolicy;
use crate::error::ConnectError;
use crate::protocol::BackendError;
use crate::url::{Address, Url, default_port};

const DEFAULT_PORT: u16 = default_port::MYSQL;
const DEFAULT_USER: &str = "root";

/// The pauses after the client has rejected a server's certificate or authentication method.
const FIRST_REJECTION_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_REJECTION_PAUSE: Duration = Duration::from_secs(60);

pub struct Config {
    pub hosts: Vec<Address>,
    pub database: String,
    pub user: String,
    pub password: Option<PasswordSource>,
    #[cfg(feature = "any-tls")]
    pub tls: Option<super::tls::Tls>,
    pub policy: ConnectionPolicy,
    pub rejections: AbandonedHandshakes<BackendError>,
    pub client_id: String,
    pub keys: Keys,
}

impl Config {
    pub fn verifies_server(&self) -> bool {
        #[cfg(feature = "any-tls")]
        if let Some(tls) = &self.tls {
            return tls.verifies_server();
        }
        false
    }

    pub fn from_url(url: &mut Url, options: &BackendOptions) -> Result<Self, ConnectError> {
        let ([_, ..], [database]) = (&url.hosts[..], &url.path[..]) else {
            return Err(ConnectError::invalid(
                "invalid MySQL URL: expected mysql://user:password@host/database",
            ));
        };
        let database = database.clone();
        if options.replicas > 0 {
            return Err(ConnectError::invalid(
                "the MySQL backend does not support `replicas` \
                 (enable semisynchronous replication on the server)",
            ));
        }
        for name in ["ca", "cert", "key"] {
            url.rename_option(&format!("ssl-{name}"), name);
            url.rename_option(&format!("ssl_{name}"), name);
        }
        let ssl_mode = SslMode::from_url(url)?;
        let hosts = url.hosts.iter().map(|host| Address::parse(host, DEFAULT_PORT));
        let hosts: Vec<_> = hosts.collect::<Result<_, _>>()?;
        let requires_tls = matches!(ssl_mode, Some(SslMode::Required | SslMode::Verified))
            || url.has_tls_options();
        if requires_tls && hosts.iter().any(|host| matches!(host, Address::Unix(_))) {
            return Err(ConnectError::invalid(
                "the MySQL driver cannot use TLS over a Unix socket \
                 (remove the URL's TLS options, or connect over TCP)",
            ));
        }
        #[cfg(not(feature = "any-tls"))]
        if requires_tls {
            return Err(ConnectError::invalid(
                "the URL requires TLS (enable lockwright's `tls` feature)",
            ));
        }
        Ok(Self {
            hosts,
            database,
            user: url.user.as_deref().unwrap_or(DEFAULT_USER).to_owned(),
            password: options.password.clone(),
            #[cfg(feature = "any-tls")]
            tls: super::tls::Tls::from_url(url, ssl_mode)?,
            policy: ConnectionPolicy::for_lease(options.lease),
            rejections: AbandonedHandshakes::new(FIRST_REJECTION_PAUSE..=LONGEST_REJECTION_PAUSE),
            client_id: options.client_id.clone(),
            keys: Keys::new(&options.namespace),
        })
    }
}
