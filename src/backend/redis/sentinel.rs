//! Finds the primary through Redis Sentinel, and detects failovers.

use std::future::pending;
use std::time::Duration;

use futures_util::future::select_ok;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::config::{Address, SentinelConfig, ServerConfig};
use super::driver::{CONNECT_TIMEOUT, Subscription};
use super::raw_connection::RawConnection;
use crate::backend::credentials::{PasswordSource, TrailingWhitespace};
use crate::protocol::{BackendError, Cause, Result};
use crate::url::HostPort;

/// How long to wait for one Sentinel before also querying the next.
const QUERY_STAGGER: Duration = Duration::from_millis(300);
/// How often to query again without an announcement, in case the Sentinel has become unreachable.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How long to try a primary before querying another Sentinel.
const CROSS_CHECK_DELAY: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Every Sentinel announces `+switch-master`. The one that leads the failover does so seconds
/// late, but announces `+promoted-slave` as soon as the new primary is ready.
const FAILOVER_CHANNELS: &[&str] = &["+promoted-slave", "+switch-master"];

pub struct Sentinels {
    config: SentinelConfig,
}

/// The primary according to one Sentinel, and that Sentinel's failover announcements.
pub struct Primary {
    pub address: Address,
    announcements: Subscription,
}

impl Sentinels {
    pub fn new(config: SentinelConfig) -> Self {
        Self { config }
    }

    /// Returns the first successful reply of any Sentinel.
    pub async fn find_primary(&mut self) -> Result<Primary> {
        // Start with a different Sentinel each time, because one may have a stale view.
        self.config.sentinels.rotate_left(1);
        let SentinelConfig { sentinels, group } = &self.config.clone();
        let queries = sentinels.iter().zip(0..).map(|(sentinel, index)| {
            Box::pin(async move {
                sleep(QUERY_STAGGER * index).await;
                query(sentinel, group)
                    .await
                    .map(|primary| (index, primary))
                    .map_err(|error| add_context(error, sentinel))
            })
        });
        let Ok(result) = timeout(2 * CONNECT_TIMEOUT, select_ok(queries)).await else {
            let addresses: Vec<_> =
                sentinels.iter().map(|sentinel| sentinel.address.to_string()).collect();
            return Err(BackendError::transient(format!(
                "no Sentinel responded: {}",
                addresses.join(", ")
            )));
        };
        let ((index, primary), _) = result?;
        self.config.sentinels.rotate_left(index as usize);
        Ok(primary)
    }

    /// Starts the next query with the Sentinel that answered the last one.
    fn stay_with_last(&mut self) {
        self.config.sentinels.rotate_right(1);
    }

    /// Returns once another server is the primary.
    ///
    /// After a manual failover, the old primary accepts writes for about ten more seconds, so only
    /// the Sentinels can tell.
    pub async fn wait_for_failover<T>(
        &mut self,
        mut current: Primary,
        mut socket: watch::Receiver<Result<T>>,
    ) {
        // A Sentinel with a stale view may have reported a server that hangs.
        let mut announcement = timeout(CROSS_CHECK_DELAY, current.announcements.next()).await;
        let mut query_now = announcement.is_ok() || socket.borrow().is_err();
        loop {
            if !std::mem::take(&mut query_now) {
                announcement = tokio::select! {
                    next = timeout(REFRESH_INTERVAL, current.announcements.next()) => next,
                    // This Sentinel may hang along with the primary, for example on the same host.
                    () = next_failure(&mut socket) => Ok(None),
                };
            }
            // Other Sentinels may not know of the failover that this one has announced.
            let is_announced = matches!(announcement, Ok(Some(_)));
            if is_announced {
                self.stay_with_last();
            }
            current = loop {
                match self.find_primary().await {
                    Ok(primary) if primary.address != current.address => {
                        if is_announced || socket.borrow().is_err() {
                            self.stay_with_last();
                        }
                        return;
                    }
                    Ok(primary) => break primary,
                    Err(_) => sleep(RETRY_DELAY).await,
                }
            }
        }
    }
}

/// Returns when the connection to the primary reports a new error.
async fn next_failure<T>(socket: &mut watch::Receiver<Result<T>>) {
    while socket.changed().await.is_ok() {
        if socket.borrow().is_err() {
            return;
        }
    }
    pending().await
}

async fn query(sentinel: &ServerConfig, group: &str) -> Result<Primary> {
    let (connection, announcements) = RawConnection::connect(sentinel, FAILOVER_CHANNELS).await?;
    let reply = connection.send(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", group]).await?;
    let Ok([host, port]) = <[String; 2]>::try_from(reply) else {
        return Err(BackendError::permanent(
            "no such group (the URL's path must be the name given to `sentinel monitor`)",
        ));
    };
    let port = port.parse().unwrap_or(0);
    Ok(Primary {
        address: Address::Tcp(HostPort { host, port }),
        announcements,
    })
}

fn add_context(error: BackendError, config: &ServerConfig) -> BackendError {
    let sentinel = &config.address;
    let authentication_failed = |code| {
        BackendError::permanent(format!(
            "Sentinel {sentinel}: {code} authentication failed \
             (set the URL options sentinel_password and, for an ACL user, sentinel_user)"
        ))
    };
    match error.cause() {
        Cause::UnknownCommand => {
            let advice = config.advice.for_standalone_server();
            BackendError::permanent(format!("the server is not a Sentinel ({advice})")).at(sentinel)
        }
        Cause::PasswordRequired => authentication_failed("NOAUTH"),
        Cause::WrongPassword => match &config.password {
            Some(PasswordSource::Url(password)) => {
                TrailingWhitespace::of(&password()).explain(authentication_failed("WRONGPASS"))
            }
            _ => authentication_failed("WRONGPASS"),
        },
        _ => error.at(&format!("Sentinel {sentinel}")),
    }
}
