//! The settings that a backend is opened with, besides its URL.

use std::time::Duration;

use super::credentials::PasswordSource;
use crate::error::ConnectError;

/// The validated options that all backends share.
#[derive(Clone)]
pub struct BackendOptions {
    pub namespace: String,
    /// `<client name>-<16 hex digits>`, the prefix of every ticket.
    pub client_id: String,
    pub lease: Duration,
    /// The builder's password provider, or else the URL's password.
    pub password: Option<PasswordSource>,
    /// See [`Connect::replicas`](crate::Connect::replicas).
    pub replicas: u8,
    /// Whether a request fails as soon as a connection is refused, without waiting for a reconnect.
    pub fails_if_refused: bool,
    /// Whether the connection only inspects the server, or stands in for a client that is already
    /// running. No eviction policy is then a reason to refuse it.
    pub is_secondary: bool,
}

#[cfg(test)]
impl BackendOptions {
    pub fn for_test(url: &crate::url::Url, client_id: &str) -> Self {
        Self {
            namespace: "lw".to_owned(),
            client_id: client_id.to_owned(),
            lease: Duration::from_secs(5),
            password: url.password.clone().map(PasswordSource::Url),
            replicas: 0,
            fails_if_refused: false,
            is_secondary: false,
        }
    }
}

/// Returns the error for a URL that needs a Cargo feature that is turned off.
pub fn missing_feature(feature: &str) -> ConnectError {
    ConnectError::invalid(format!(
        "this build does not support the URL's scheme (enable lockwright's `{feature}` feature)"
    ))
}
