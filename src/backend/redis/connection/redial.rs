//! How a client gets back to its server before a new [epoch](crate::backend::redis::epoch) opens.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout};

use super::identity::is_this_machine;
use crate::backend::redis::config::ServerConfig;
use crate::backend::redis::driver::Subscription;
use crate::backend::redis::raw::RawConnection;
use crate::protocol::timing::{DEFAULT_LEASE, MAX_HEALTH_CHECK_INTERVAL};
use crate::protocol::{BackendError, Result};
use crate::sync::MutexExt;

/// The longest pauses between attempts on this machine, where a new epoch can open after 240 ms. A
/// refused connection costs no server anything.
const REFUSED_RETRY_DELAY: Duration = Duration::from_millis(50);
const LOCAL_RETRY_DELAY: Duration = Duration::from_millis(190);
/// How long an attempt has before a holder starts another beside it.
const HANGING_ATTEMPT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Redial {
    /// The watchdog requests a health check every second while the client holds anything.
    holding_at: Mutex<Option<Instant>>,
    disconnected_at: Mutex<Option<Instant>>,
}

impl Redial {
    pub fn on_health_check_requested(&self) {
        *self.holding_at.lock_unpoisoned() = Some(Instant::now());
    }

    pub fn on_disconnected(&self) {
        *self.disconnected_at.lock_unpoisoned() = Some(Instant::now());
    }

    /// Returns the longest pause after an attempt that has failed with `error`.
    ///
    /// A client that holds nothing hurries too: its return gives the new epoch the full wait, which the
    /// holders on other machines need.
    pub fn max_pause(&self, config: &ServerConfig, error: &BackendError) -> Duration {
        let is_recent = |at: Instant| at.elapsed() < DEFAULT_LEASE;
        let is_urgent =
            self.is_holding() || self.disconnected_at.lock_unpoisoned().is_some_and(is_recent);
        if config.epochs.is_none() || !is_urgent || !is_this_machine(&config.address) {
            Duration::MAX
        } else if error.is_connection_refused() {
            REFUSED_RETRY_DELAY
        } else {
            LOCAL_RETRY_DELAY
        }
    }

    /// An attempt to reach a dead host can hang for longer than its replacement waits.
    pub async fn connect(
        &self,
        config: &ServerConfig,
        channels: &[&str],
    ) -> Result<(RawConnection, Subscription)> {
        let attempt = || RawConnection::connect(config, channels);
        let mut attempts = FuturesUnordered::from_iter([attempt()]);
        loop {
            if let Ok(Some(result)) = timeout(HANGING_ATTEMPT, attempts.next()).await {
                return result;
            }
            attempts.extend((config.epochs.is_some() && self.is_holding()).then(attempt));
        }
    }

    fn is_holding(&self) -> bool {
        self.holding_at
            .lock_unpoisoned()
            .is_some_and(|at| at.elapsed() < MAX_HEALTH_CHECK_INTERVAL)
    }
}
