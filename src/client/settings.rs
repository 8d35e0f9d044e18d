//! Merges the options of the builder with those of the URL, and validates them.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use uuid::Uuid;

use crate::backend::{BackendOptions, Fetch, PasswordSource, Provider};
use crate::duration::{UnitWarning, WrittenDuration};
use crate::engine::{MAX_WINDOW, MIN_WINDOW, OpenStandby};
use crate::error::ConnectError;
use crate::protocol::timing::DEFAULT_LEASE;
use crate::protocol::{Backend, MAX_LEASE, MIN_LEASE};
use crate::url::{BackendKind, Password, Url};

const DEFAULT_UNAVAILABLE_AFTER: Duration = Duration::from_secs(10);
const DEFAULT_NAMESPACE: &str = "lockwright";
const MAX_IDENTIFIER_LEN: usize = 64;
/// Leaves room for the process ID in the default client name.
const MAX_HOST_NAME_LEN: usize = 48;
pub const EXPECTED_WINDOW: &str = "expected a number from 2 to 4096";

/// What the application has passed to the builder.
#[derive(Default)]
pub struct Options {
    pub url: String,
    pub lease: Option<WrittenDuration>,
    pub namespace: Option<String>,
    pub name: Option<String>,
    pub password: Option<PasswordSetting>,
    #[cfg(feature = "any-tls")]
    pub tls_config: Option<Arc<tokio_rustls::rustls::ClientConfig>>,
    /// The settings were imported from a client whose certificates could not be read.
    #[cfg_attr(not(feature = "any-tls"), allow(dead_code))]
    pub needs_tls_config: bool,
    pub unavailable_after: Option<WrittenDuration>,
    pub replicas: Option<u8>,
    pub min_cache_window: Option<u32>,
    /// Whether connecting ends as soon as every host has refused a connection.
    pub fails_if_refused: bool,
    /// Whether the client is a tool that only inspects the server.
    pub only_inspects: bool,
}

pub enum PasswordSetting {
    Function(Password),
    Provider(Fetch),
}

/// The builder's options, merged with those of the URL and validated.
pub struct Settings {
    pub kind: BackendKind,
    /// Only the backend-specific options remain in it.
    pub url: Url,
    pub backend: BackendOptions,
    pub unavailable_after: Duration,
    pub min_cache_window: u32,
    pub warnings: Vec<UnitWarning>,
}

impl Options {
    pub fn resolve(self) -> Result<Settings, ConnectError> {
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
        let unavailable_after = self.unavailable_after.or(url.take_duration("unavailable_after")?);
        let replicas = self.replicas.or(take_replicas(&mut url)?);
        let min_cache_window = self.min_cache_window.or(take_min_cache_window(&mut url)?);
        let namespace = self.namespace.or(url.take_option("namespace"));
        let name = self.name.or(url.take_option("name"));

        let warnings = [
            lease.and_then(|it| it.warning("lease")),
            unavailable_after.and_then(|it| it.warning("unavailable_after")),
        ];

        let backend = BackendOptions {
            lease: validate_lease(lease.map_or(DEFAULT_LEASE, |it| it.length))?,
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
            fails_if_refused: self.fails_if_refused,
            is_secondary: self.only_inspects,
            replicas: replicas.unwrap_or(0),
        };
        Ok(Settings {
            kind,
            url,
            backend,
            unavailable_after: unavailable_after.map_or(DEFAULT_UNAVAILABLE_AFTER, |it| it.length),
            min_cache_window: validate_min_cache_window(min_cache_window.unwrap_or(MIN_WINDOW))?,
            warnings: warnings.into_iter().flatten().collect(),
        })
    }
}

impl Settings {
    /// Names the server in log messages.
    pub fn server(&self) -> String {
        match self.kind {
            BackendKind::Memory => "memory".to_owned(),
            _ if self.url.hosts.is_empty() => format!("/{}", self.url.path.join("/")),
            _ => self.url.hosts.join(","),
        }
    }

    /// Returns the namespace, unless it is the default of any backend.
    pub fn custom_namespace(&self) -> Option<String> {
        Some(self.backend.namespace.clone())
            .filter(|it| !["", DEFAULT_NAMESPACE].contains(&it.as_str()))
    }

    /// Chooses how requests reach the server while the client's runtime is blocked or gone.
    pub fn standby(&self, backend: &Arc<dyn Backend>) -> Option<OpenStandby> {
        if self.kind.transport().is_some() {
            // A Redis connection runs on the client's runtime, so this needs one of its own.
            let (kind, url, mut options) = (self.kind, self.url.clone(), self.backend.clone());
            options.client_id += ".standby";
            (options.fails_if_refused, options.is_secondary) = (true, true);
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

fn take_replicas(url: &mut Url) -> Result<Option<u8>, ConnectError> {
    let count = url.take_option("replicas").map(|count| count.parse());
    count.transpose().map_err(|_| {
        ConnectError::invalid("invalid URL option `replicas`: expected a number from 0 to 255")
    })
}

fn take_min_cache_window(url: &mut Url) -> Result<Option<u32>, ConnectError> {
    let count = url.take_option("min_cache_window").map(|count| count.parse());
    count.transpose().map_err(|_| {
        ConnectError::invalid(format!(
            "invalid URL option `min_cache_window`: {EXPECTED_WINDOW}"
        ))
    })
}

fn validate_min_cache_window(requests: u32) -> Result<u32, ConnectError> {
    if !(MIN_WINDOW..=MAX_WINDOW).contains(&requests) {
        return Err(ConnectError::invalid(format!(
            "invalid min_cache_window {requests}: {EXPECTED_WINDOW}"
        )));
    }
    Ok(requests)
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
    // The UUID's version digit 4 would tell the lock script that this client knows no epochs.
    const RECLAIMS_HOLDS: u64 = 0x8000;
    Ok(format!("{name}-{:016x}", random | RECLAIMS_HOLDS))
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

#[cfg(test)]
mod tests {
    use super::new_client_id;

    /// The lock script trusts the holds of an ID with a 4 there.
    #[test]
    fn client_id_differs_from_those_of_the_first_release() {
        let id = new_client_id("name").unwrap();
        assert_eq!(id.chars().nth_back(3), Some('c'));
    }
}
