//! Two clients and a scratch lock, with the steps that several checks share.

use std::time::Duration;

use lockwright::cli_support::find_lock;
use lockwright::{Client, LockError, LockInfo};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

pub const NAME_PREFIX: &str = "lockwright-doctor";
/// Longer than the default `unavailable_after`, whose error is more specific than a timeout.
const TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub type Result<T = ()> = std::result::Result<T, SelfTestError>;

#[derive(Debug, thiserror::Error)]
pub enum SelfTestError {
    #[error(transparent)]
    Backend(#[from] LockError),
    #[error("not finished after {TIMEOUT:?} (check the backend's load and the user's permissions)")]
    TimedOut(#[from] Elapsed),
    #[error("{0} (check the user's permissions, and that the server is supported)")]
    WrongResult(&'static str),
}

pub fn ensure(condition: bool, problem: &'static str) -> Result {
    condition.then_some(()).ok_or(SelfTestError::WrongResult(problem))
}

pub async fn with_timeout<T>(step: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(TIMEOUT, step).await?
}

pub struct SelfTest<'a> {
    pub holder: &'a Client,
    pub other: &'a Client,
    /// Unique, so that neither a failed check nor a concurrent `doctor` affects this one.
    pub name: String,
}

impl<'a> SelfTest<'a> {
    pub fn new(holder: &'a Client, other: &'a Client) -> Self {
        let name = format!("{NAME_PREFIX}-{:016x}", fastrand::u64(..));
        Self {
            holder,
            other,
            name,
        }
    }

    /// Waits until the backend lists the lock in the given state.
    pub async fn until(&self, condition: impl Fn(&LockInfo) -> bool) -> Result<LockInfo> {
        loop {
            if let Some(lock) = find_lock(self.holder, &self.name).await?.filter(&condition) {
                return Ok(lock);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the time from a release until a queued client holds the lock.
    pub async fn handoff(&self) -> Result<Duration> {
        let guard = self.holder.lock(&self.name).await?;
        let first_token = guard.token();
        let release = async {
            self.until(|lock| !lock.waiters.is_empty()).await?;
            let released_at = Instant::now();
            guard.unlock().await?;
            Result::Ok(released_at)
        };
        let acquire = async { Ok(self.other.lock(&self.name).await?) };
        let (released_at, next) = tokio::try_join!(release, acquire)?;
        let latency = released_at.elapsed();
        ensure(next.token() > first_token, "the fencing token did not rise")?;
        next.unlock().await?;
        Ok(latency)
    }
}
