//! Connection settings that can be loaded with serde.

use std::fmt;
use std::time::Duration;

use serde::{Serialize, Serializer};

use super::config_binary::{write_password, write_window};
use super::connect::Connect;
use crate::duration::{InUnits, WrittenDuration};
use crate::telemetry;

/// The settings of [`Connect`] as plain data, for configuration files.
///
/// Only `url` is required, and unknown keys are rejected. A field that is set overrides the URL
/// option of the same name. A duration is a string such as `"500ms"`, or a number of seconds.
/// Numbers and booleans may be quoted, as templates write them.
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
#[derive(Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Config {
    /// The backend's URL. It may contain a password, so `Debug` omits it; `Serialize` does not.
    pub url: String,
    /// Overrides the URL's password, and needs no percent-encoding. `Debug` omits it; `Serialize`
    /// does not. Binary formats cannot store a password that is a duration, such as `30s`.
    #[serde(
        skip_serializing_if = "Option::is_none",
        serialize_with = "write_password"
    )]
    pub password: Option<String>,
    /// See [`Connect::lease`].
    #[serde(serialize_with = "write_duration")]
    pub lease: Option<Duration>,
    /// See [`Connect::unavailable_after`].
    #[serde(serialize_with = "write_duration")]
    pub unavailable_after: Option<Duration>,
    /// See [`Connect::namespace`]. If a file has the key without a value, and the URL has no
    /// namespace either, `connect` logs a warning.
    pub namespace: Option<String>,
    /// See [`Connect::name`].
    pub name: Option<String>,
    /// See [`Connect::replicas`].
    pub replicas: Option<u8>,
    /// See [`Connect::keep_free`].
    pub keep_free: bool,
    /// See [`Connect::min_cache_window`]. Binary formats cannot store it, and take it from the URL.
    #[serde(
        skip_serializing_if = "Option::is_none",
        serialize_with = "write_window"
    )]
    pub min_cache_window: Option<u32>,
    #[serde(skip)]
    pub(super) written_as: WrittenAs,
}

/// How a file has spelled the settings. It is reported by `connect`, because a program usually sets
/// up logging only after it has read its settings.
#[derive(Clone, Copy, Default)]
pub(super) struct WrittenAs {
    pub has_blank_namespace: bool,
    pub lease: Option<WrittenDuration>,
    pub unavailable_after: Option<WrittenDuration>,
}

/// Spelling does not make two configurations differ.
impl PartialEq for WrittenAs {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for WrittenAs {}

fn write_duration<S: Serializer>(value: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
    value.map(|length| InUnits(length).to_string()).serialize(to)
}

/// Returns a field's value as the file has spelled it, unless the program has changed it since.
fn spelled(field: Option<Duration>, written: Option<WrittenDuration>) -> Option<WrittenDuration> {
    written.filter(|it| Some(it.length) == field).or(field.map(Into::into))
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
            min_cache_window: None,
            written_as: WrittenAs::default(),
        }
    }

    /// Returns a builder with these settings, which validates them and connects when awaited.
    pub fn connect(&self) -> Connect {
        let mut connect = Connect::new(self.url.clone());
        // An empty value is what a template leaves for a variable that is not set.
        if let Some(password) = self.password.clone().filter(|it| !it.is_empty()) {
            connect = connect.password(move || password.clone());
        }
        connect.options.lease = spelled(self.lease, self.written_as.lease);
        connect.options.unavailable_after =
            spelled(self.unavailable_after, self.written_as.unavailable_after);
        if let Some(namespace) = &self.namespace {
            connect = connect.namespace(namespace);
        } else if self.written_as.has_blank_namespace && !self.url.contains("namespace=") {
            telemetry::blank_namespace();
        }
        if let Some(name) = &self.name {
            connect = connect.name(name);
        }
        if let Some(count) = self.replicas {
            connect = connect.replicas(count);
        }
        connect.options.min_cache_window = self.min_cache_window;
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
            .field("min_cache_window", &self.min_cache_window)
            .finish_non_exhaustive()
    }
}
