//! What every connection of a client is opened with.

use std::time::Duration;

use crate::backend::ephemeral::transport::{Credentials, Dialer};
use crate::protocol::Result;

const DEFAULT_JUTE_MAXBUFFER: usize = 0xF_FFFF;

#[derive(Clone)]
pub struct Settings {
    pub dialer: Dialer,
    pub credentials: Option<Credentials>,
    pub lease: Duration,
    /// The servers' request limit, if the URL states it.
    pub jute_maxbuffer: Option<usize>,
}

impl Settings {
    /// Returns the timeout to request. A holder relies on two thirds of it, which is one lease.
    pub fn session_timeout(&self) -> Duration {
        self.lease * 3 / 2
    }

    pub fn max_request_bytes(&self) -> usize {
        self.jute_maxbuffer.unwrap_or(DEFAULT_JUTE_MAXBUFFER)
    }

    /// Returns `<user>:<password>`, with the provider's current password.
    pub(super) async fn login(&self) -> Result<Option<String>> {
        let Some(credentials) = &self.credentials else {
            return Ok(None);
        };
        let login = credentials.login().await?;
        Ok(Some(format!("{}:{}", login.user, login.password)))
    }
}
