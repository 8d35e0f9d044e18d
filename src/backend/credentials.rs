//! Passwords that are fixed, rotating, or fetched by an asynchronous provider.
//!
//! A provider is application code, so it runs in a task on the client's runtime. Its latest result
//! is kept for when it is slow, fails or cannot run, as while that runtime is blocked or shut down.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::protocol::{BackendError, Result};
use crate::sync::MutexExt;
use crate::url::Password;

/// Connections that open within this time of a call to the provider share its result.
const REUSE_FOR: Duration = Duration::from_secs(1);
/// How long a connection waits for the provider if the previous credentials have not expired.
const WAIT_BEFORE_FALLBACK: Duration = Duration::from_millis(250);
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(30);

/// A password, returned by the provider of [`Connect::credentials`](crate::Connect::credentials).
#[derive(Clone)]
pub struct Credentials {
    pub(crate) user: Option<String>,
    pub(crate) password: String,
    expires_at: Option<Instant>,
}

impl Credentials {
    /// Creates credentials for the URL's user.
    pub fn new(password: impl Into<String>) -> Self {
        Self {
            user: None,
            password: password.into(),
            expires_at: None,
        }
    }

    /// Overrides the URL's user.
    #[must_use]
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.user = Some(user.into());
        self
    }

    /// Sets how much longer the password is valid.
    #[must_use]
    pub fn expires_in(mut self, remaining: Duration) -> Self {
        self.expires_at = Instant::now().checked_add(remaining);
        self
    }

    pub(crate) fn remaining(&self) -> Option<Duration> {
        Some(self.expires_at?.saturating_duration_since(Instant::now()))
    }
}

/// Omits the password.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("user", &self.user)
            .field("expires_in", &self.remaining())
            .finish_non_exhaustive()
    }
}

/// Whitespace at the end of a password. It is sent, because it may belong there, but it is the
/// likely cause of a refusal.
#[cfg(feature = "network")]
#[derive(Clone, Copy, Default)]
pub struct TrailingWhitespace(Option<char>);

#[cfg(feature = "network")]
impl TrailingWhitespace {
    pub fn of(password: &str) -> Self {
        Self(password.chars().next_back().filter(|last| last.is_whitespace()))
    }

    pub fn describe(self) -> Option<&'static str> {
        self.0.map(|last| match last {
            '\r' | '\n' => {
                "the password ends with a newline, as a secret from a file often does (trim it)"
            }
            _ => "the password ends with whitespace (trim it)",
        })
    }

    /// Adds the description to the error of a failed authentication.
    #[allow(dead_code, reason = "ZooKeeper accepts any password")]
    pub fn explain(self, error: BackendError) -> BackendError {
        match (self.describe(), &error) {
            (Some(problem), BackendError::Permanent(_)) => {
                error.map_message(|message| format!("{message}; {problem}"))
            }
            _ => error,
        }
    }
}

/// Where a client's password comes from.
#[derive(Clone)]
pub enum PasswordSource {
    Url(Password),
    Function(Password),
    Provider(Arc<Provider>),
}

impl PasswordSource {
    /// Returns the credentials for a new connection. `user` applies unless the provider names one.
    pub async fn credentials(&self, user: Option<&str>) -> Result<Credentials> {
        let mut credentials = match self {
            Self::Url(password) | Self::Function(password) => Credentials::new(password()),
            Self::Provider(provider) => provider.fetch_or_previous().await?,
        };
        credentials.user = credentials.user.or(user.map(str::to_owned));
        Ok(credentials)
    }
}

/// Calls the application's provider.
pub type Fetch = Arc<dyn Fn() -> BoxFuture<'static, Result<Credentials, String>> + Send + Sync>;

pub struct Provider {
    fetch: Fetch,
    runtime: Handle,
    state: Mutex<State>,
}

type Call = Shared<BoxFuture<'static, Result<Credentials>>>;

#[derive(Default)]
struct State {
    /// The latest call, which may still be running.
    call: Option<Call>,
    finished_at: Option<Instant>,
    previous: Option<Credentials>,
}

impl Provider {
    /// Creates a provider that runs on the current runtime.
    pub fn new(fetch: Fetch) -> Arc<Self> {
        Arc::new(Self {
            fetch,
            runtime: Handle::current(),
            state: Mutex::default(),
        })
    }

    /// Starts a call or joins a recent one. It continues if the caller is cancelled.
    pub fn fetch(self: &Arc<Self>) -> Call {
        let mut state = self.state.lock_unpoisoned();
        let is_stale = |finished_at: &mut Instant| finished_at.elapsed() >= REUSE_FOR;
        if state.finished_at.take_if(is_stale).is_some() {
            state.call = None;
        }
        let start = || {
            let task = self.runtime.spawn(self.clone().call());
            let outcome = task.map(|it| it.unwrap_or_else(|_| Err(failed("it was cancelled"))));
            outcome.boxed().shared()
        };
        state.call.get_or_insert_with(start).clone()
    }

    async fn call(self: Arc<Self>) -> Result<Credentials> {
        // A task of its own contains a panic.
        let fetch = self.fetch.clone();
        let task = tokio::spawn(async move { timeout(PROVIDER_TIMEOUT, fetch()).await });
        let result = match task.await {
            Ok(Ok(result)) => result.map_err(|cause| failed(&cause)),
            Ok(Err(_)) => Err(failed("it timed out")),
            Err(_) => Err(failed("it panicked")),
        };
        let mut state = self.state.lock_unpoisoned();
        state.finished_at = Some(Instant::now());
        if let Ok(credentials) = &result {
            state.previous = Some(credentials.clone());
        }
        result
    }

    async fn fetch_or_previous(self: &Arc<Self>) -> Result<Credentials> {
        let call = self.fetch();
        if let Ok(Ok(credentials)) = timeout(WAIT_BEFORE_FALLBACK, call.clone()).await {
            return Ok(credentials);
        }
        let previous = self.state.lock_unpoisoned().previous.clone();
        match previous.filter(|previous| previous.remaining() != Some(Duration::ZERO)) {
            Some(previous) => Ok(previous),
            None => call.await,
        }
    }
}

fn failed(cause: &str) -> BackendError {
    BackendError::transient(format!("the credentials provider failed: {cause}"))
}
