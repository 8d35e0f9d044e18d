//! Connection settings that can be loaded with serde.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::connect::Connect;

/// The settings of [`Connect`] as plain data, for configuration files.
///
/// Only `url` is required, and unknown keys are rejected. A field that is set overrides the URL
/// option of the same name. Durations are strings such as `"500ms"` or `"30s"`.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let json = r#"{ "url": "memory://", "lease": "10s", "namespace": "shop" }"#;
/// let config: lockwright::Config = serde_json::from_str(json)?;
/// let client = config.connect().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Config {
    /// The backend's URL. It may contain a password, so `Debug` omits it; `Serialize` does not.
    pub url: String,
    /// Overrides the URL's password, and needs no percent-encoding. `Debug` omits it; `Serialize`
    /// does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// See [`Connect::lease`].
    #[serde(default, deserialize_with = "crate::duration::deserialize")]
    #[serde(serialize_with = "humantime_serde::serialize")]
    pub lease: Option<Duration>,
    /// See [`Connect::unavailable_after`].
    #[serde(default, deserialize_with = "crate::duration::deserialize")]
    #[serde(serialize_with = "humantime_serde::serialize")]
    pub unavailable_after: Option<Duration>,
    /// See [`Connect::namespace`].
    pub namespace: Option<String>,
    /// See [`Connect::name`].
    pub name: Option<String>,
    /// See [`Connect::replicas`].
    pub replicas: Option<u8>,
    /// See [`Connect::keep_free`].
    #[serde(default)]
    pub keep_free: bool,
}

impl Config {
    /// Creates a configuration that leaves every setting to the URL or its default.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            password: None,
            lease: None,
            unavailable_after: None,
            namespace: None,
            name: None,
            replicas: None,
            keep_free: false,
        }
    }

    /// Returns a builder with these settings, which validates them and connects when awaited.
    pub fn connect(&self) -> Connect {
        let mut connect = Connect::new(self.url.clone());
        // An empty value is what a template leaves for a variable that is not set.
        if let Some(password) = self.password.clone().filter(|it| !it.is_empty()) {
            connect = connect.password(move || password.clone());
        }
        if let Some(length) = self.lease {
            connect = connect.lease(length);
        }
        if let Some(limit) = self.unavailable_after {
            connect = connect.unavailable_after(limit);
        }
        if let Some(namespace) = &self.namespace {
            connect = connect.namespace(namespace);
        }
        if let Some(name) = &self.name {
            connect = connect.name(name);
        }
        if let Some(count) = self.replicas {
            connect = connect.replicas(count);
        }
        if self.keep_free {
            connect = connect.keep_free();
        }
        connect
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_struct("Config")
            .field("lease", &self.lease)
            .field("unavailable_after", &self.unavailable_after)
            .field("namespace", &self.namespace)
            .field("name", &self.name)
            .field("replicas", &self.replicas)
            .field("keep_free", &self.keep_free)
            .finish_non_exhaustive()
    }
}
