//! Finds the primary through Redis Sentinel, and detects failovers.
//!
//! A Sentinel that is cut off together with the primary never learns of the failover, and that
//! primary keeps accepting writes. So the client follows every Sentinel, and [`reports`] decides
//! whom to believe. Besides listening for announcements, it asks each one every [`POLL_INTERVAL`].

mod agreement;
mod diagnose;
mod reader;
mod reports;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::agreement::AgreementLog;
pub use self::diagnose::{diagnose, shortest_down_after};
use self::reader::ViewReader;
use self::reports::{Reports, View};
use super::config::{SentinelConfig, ServerConfig};
use super::driver::CONNECT_TIMEOUT;
use super::primary::authority::{Verdict, quorum};
use super::raw::RawConnection;
use crate::backend::credentials::{PasswordSource, TrailingWhitespace};
use crate::protocol::{BackendError, Cause, Result};
use crate::runtime::join_all;
use crate::sync::MutexExt;
use crate::url::Address;

/// How long the first reply waits for those of the other Sentinels.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(300);
/// How often a Sentinel is queried without an announcement, and how long it has to reply.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a connection is used. One host name may lead to several Sentinels.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);
/// Every Sentinel announces `+switch-master`. The one that leads the failover does so seconds
/// late, but announces `+promoted-slave` as soon as the new primary is ready.
const FAILOVER_CHANNELS: &[&str] = &["+promoted-slave", "+switch-master"];

pub struct Sentinels {
    config: SentinelConfig,
    reports: watch::Sender<Reports>,
    log: Mutex<AgreementLog>,
    /// Makes each Sentinel's connection ask at once.
    questions: watch::Sender<()>,
    answers: watch::Sender<Vec<Option<Answer>>>,
}

/// A Sentinel's latest reply.
#[derive(Clone)]
struct Answer {
    asked_at: Instant,
    primary: String,
}

impl Sentinels {
    pub fn new(config: SentinelConfig) -> Self {
        let reports = watch::Sender::new(Reports::new(config.sentinels.len()));
        let log = Mutex::new(AgreementLog::new(&config));
        Self {
            questions: watch::Sender::new(()),
            answers: watch::Sender::new(vec![None; config.sentinels.len()]),
            config,
            reports,
            log,
        }
    }

    /// Keeps the reports up to date. The other methods make progress only while this is polled.
    pub async fn follow_all(&self) -> Infallible {
        join_all((0..self.config.sentinels.len()).map(|index| self.follow(index))).await;
        pending().await
    }

    /// Returns the server to connect to.
    pub async fn find_primary(&self) -> Result<Address> {
        let has_result = |it: &Reports| it.candidate().is_some() || it.is_conclusive();
        if timeout(2 * CONNECT_TIMEOUT, self.wait_until(has_result)).await.is_ok() {
            let _ = timeout(STRAGGLER_TIMEOUT, self.wait_until(Reports::is_conclusive)).await;
        }
        let mut primary = None;
        self.reports.send_modify(|reports| primary = reports.choose());
        primary.ok_or_else(|| self.no_primary())
    }

    /// Adds to a failure to connect what the Sentinels have to do with it, if anything.
    pub fn explain(&self, error: BackendError) -> BackendError {
        agreement::explain(error, &self.reports.borrow(), &self.config)
    }

    /// Returns once the client should use another server than `current`.
    pub async fn wait_for_failover(&self, current: &Address, is_connected: impl Fn() -> bool) {
        while timeout(POLL_INTERVAL, self.wait_until(Reports::must_move)).await.is_err() {
            self.log.lock_unpoisoned().check_majority(&self.reports.borrow());
            // A Sentinel with a stale view may have reported a server that hangs.
            let has_alternative =
                self.reports.borrow().candidate().is_some_and(|it| it.address != *current);
            if has_alternative && !is_connected() {
                return;
            }
        }
    }

    /// Asks every Sentinel, and returns once enough of them have named `primary`.
    pub async fn confirm(&self, primary: &str) -> Verdict {
        let asked_at = Instant::now();
        self.questions.send_replace(());
        let is_vote = |it: &&Answer| it.asked_at >= asked_at && it.primary == primary;
        let has_quorum = |all: &Vec<Option<Answer>>| {
            all.iter().flatten().filter(is_vote).count() >= quorum(all.len())
        };
        let _ = self.answers.subscribe().wait_for(has_quorum).await;
        Verdict::Confirmed(asked_at)
    }

    async fn wait_until(&self, condition: impl FnMut(&Reports) -> bool) {
        let _ = self.reports.subscribe().wait_for(condition).await;
    }

    async fn follow(&self, index: usize) -> Infallible {
        let sentinel = &self.config.sentinels[index];
        let mut backoff = sentinel.policy.backoff();
        let mut reader = ViewReader::new(&self.config.group);
        loop {
            let Err(error) = self.poll(index, &mut reader).await else {
                backoff.reset();
                continue;
            };
            reader.forget();
            self.record(index, Err(add_context(error, sentinel)));
            // Nobody waits for this Sentinel while another one works.
            if self.reports.borrow().candidate().is_some() {
                sleep(POLL_INTERVAL).await;
            } else {
                backoff.wait().await;
            }
        }
    }

    /// Records a Sentinel's view repeatedly, for the lifetime of one connection.
    async fn poll(&self, index: usize, reader: &mut ViewReader<'_>) -> Result<()> {
        let connect = RawConnection::connect(&self.config.sentinels[index], FAILOVER_CHANNELS);
        let (connection, mut announcements) = within(2 * CONNECT_TIMEOUT, connect).await?;
        let (connected_at, mut questions) = (Instant::now(), self.questions.subscribe());
        loop {
            let asked_at = Instant::now();
            if let Some(view) = reader.read(&connection).await? {
                self.record(index, Ok(view));
            }
            let answer = reader.primary().map(|primary| Answer {
                asked_at,
                primary: primary.to_string(),
            });
            self.answers.send_modify(|answers| answers[index] = answer);
            if connected_at.elapsed() >= CONNECTION_LIFETIME {
                return Ok(());
            }
            tokio::select! {
                announcement = timeout_at(reader.due_at(), announcements.next()) => {
                    if let Ok(None) = announcement {
                        return Err(BackendError::transient("connection lost"));
                    }
                }
                _ = questions.changed() => {}
            }
        }
    }

    fn record(&self, index: usize, reply: Result<View>) {
        self.reports.send_modify(|reports| reports.record(index, reply));
        self.log.lock_unpoisoned().check_sentinel(index, &self.reports.borrow());
    }

    fn no_primary(&self) -> BackendError {
        let reports = self.reports.borrow();
        if let Some(failure) = reports.failure() {
            return failure;
        }
        if reports.reachable() > 0 {
            return BackendError::transient("the primary is unknown");
        }
        let sentinels = self.config.sentinels.iter();
        let addresses: Vec<_> = sentinels.map(|sentinel| sentinel.address.to_string()).collect();
        BackendError::transient(format!("no Sentinel responded: {}", addresses.join(", ")))
    }
}

async fn within<T>(limit: Duration, request: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(limit, request)
        .await
        .map_err(|_| BackendError::transient("request timed out"))?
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
