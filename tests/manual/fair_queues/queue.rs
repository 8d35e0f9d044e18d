//! Submits jobs through the guide's first program, and records when they start and end.

use std::sync::{Arc, Mutex};

use lockwright::{Guard, LockError};
use support::database::until;
use support::time::{eventually, with_timeout};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::*;

extracted!("docs/fair-queues.md", run_in_turn);

pub const SECOND: Duration = Duration::from_secs(1);
pub const NO_LIMIT: Duration = Duration::MAX;

pub type Caller = JoinHandle<Result<()>>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Event {
    Started(u64),
    Succeeded(u64),
}

/// Returns the events of jobs that succeed one after another.
pub fn in_turn(ids: &[u64]) -> Vec<Event> {
    ids.iter().flat_map(|&id| [Event::Started(id), Event::Succeeded(id)]).collect()
}

pub async fn result_of(caller: Caller) -> Result<()> {
    with_timeout("a job to end", caller).await?
}

pub async fn lock_error_of(caller: Caller) -> Result<LockError> {
    result_of(caller).await.expect_err("the call should fail").downcast()
}

pub struct Queue {
    pub url: String,
    /// A host that meets no failure of its own.
    pub healthy: Client,
    /// Ends the jobs of [`submit_paused`](Self::submit_paused).
    resumed: CancellationToken,
    events: Arc<Mutex<Vec<Event>>>,
}

impl Queue {
    pub async fn at(url: String) -> Result<Self> {
        Ok(Self {
            healthy: Client::connect(&url).unavailable_after(60 * SECOND).await?,
            url,
            resumed: CancellationToken::new(),
            events: Arc::default(),
        })
    }

    pub async fn in_memory() -> Result<Self> {
        Self::at(format!("memory://{}", fastrand::u64(..))).await
    }

    /// Keeps every job waiting until the guard is released.
    pub async fn hold(&self) -> Result<Guard> {
        Ok(self.healthy.fair_lock("jobs").await?)
    }

    /// Returns once the job waits or runs.
    pub async fn submit_work(
        &self,
        host: &Client,
        id: u64,
        limit: Duration,
        work: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<Caller> {
        let events = self.events.clone();
        let job = async move {
            events.lock().unwrap().push(Event::Started(id));
            work.await?;
            events.lock().unwrap().push(Event::Succeeded(id));
            Ok(())
        };
        let host = host.clone();
        let caller = tokio::spawn(async move { run_in_turn(&host, id, limit, job).await });
        let has_arrived = async || Ok(self.has_started(id) || self.is_waiting(id).await?);
        until("a job to queue", has_arrived).await?;
        Ok(caller)
    }

    pub async fn submit(&self, host: &Client, id: u64) -> Result<Caller> {
        self.submit_work(host, id, NO_LIMIT, async { Ok(()) }).await
    }

    /// Submits a job that runs until [`resume`](Self::resume).
    pub async fn submit_paused(&self, host: &Client, id: u64) -> Result<Caller> {
        let resumed = self.resumed.clone();
        let work = async move {
            resumed.cancelled().await;
            Ok(())
        };
        self.submit_work(host, id, NO_LIMIT, work).await
    }

    pub fn resume(&self) {
        self.resumed.cancel();
    }

    pub async fn is_waiting(&self, id: u64) -> Result<bool> {
        let (locks, label) = (
            self.healthy.inspect("jobs").await?,
            Some(format!("job {id}")),
        );
        Ok(locks.iter().flat_map(|lock| &lock.waiters).any(|waiter| waiter.label == label))
    }

    pub fn has_started(&self, id: u64) -> bool {
        self.events().contains(&Event::Started(id))
    }

    pub async fn until_started(&self, id: u64) {
        eventually("a job to start", || self.has_started(id)).await;
    }

    pub fn events(&self) -> Vec<Event> {
        self.events.lock().unwrap().clone()
    }
}
