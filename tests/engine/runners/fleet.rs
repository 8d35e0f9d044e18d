//! Hosts that share a scheduled job, and the journal of their runs.

use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use lockwright::{Client, JobRunner, Lock};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::{Result, SECOND};

pub const PERIOD: Duration = Duration::from_secs(150);
pub const LEASE: Duration = Duration::from_secs(30);
pub const UNAVAILABLE_AFTER: Duration = Duration::from_secs(10);
pub const GRACE: Duration = Duration::from_secs(5);

/// Starts a second after slot 0, for which no host was running.
#[derive(Clone)]
pub struct Fleet {
    url: String,
    origin: SystemTime,
    origin_at: Instant,
    journal: Arc<Mutex<Journal>>,
}

#[derive(Default)]
struct Journal {
    hosts: usize,
    attempts: Vec<Attempt>,
    succeeded: Vec<u32>,
    /// One entry for each effect, such as a mail.
    begun_steps: Vec<u32>,
    marked_steps: Vec<u32>,
}

#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    pub host: usize,
    pub slot: u32,
    /// Counts the earlier attempts of all hosts.
    pub number: usize,
    /// The time since its slot.
    pub delay: Duration,
}

/// What a job receives.
pub struct Run {
    pub attempt: Attempt,
    pub lock: Lock,
    fleet: Fleet,
}

pub struct Host {
    pub client: Client,
    pub runner: JobRunner,
}

impl Fleet {
    pub async fn new() -> Result<Self> {
        // Only a runner can tell the time of its clock.
        let client = Client::connect("memory://").await?;
        let (sender, mut times) = unbounded_channel();
        let report = move |_, time| ready(sender.send((time, Instant::now())));
        let _runner = client.lock("clock").spawn_every(PERIOD, report)?;
        let (origin, origin_at) = times.recv().await.expect("a run");
        client.close().await;
        sleep(SECOND).await;
        Ok(Self {
            url: format!("memory://{}", fastrand::u64(..)),
            origin,
            origin_at,
            journal: Arc::default(),
        })
    }

    pub async fn client(&self) -> Result<Client> {
        Ok(Client::connect(&self.url)
            .lease(LEASE)
            .unavailable_after(UNAVAILABLE_AFTER)
            .await?)
    }

    pub async fn hosts<F>(&self, count: usize, job: fn(Run) -> F) -> Result<Vec<Host>>
    where
        F: Future<Output = Result> + Send + 'static,
    {
        self.hosts_with(count, |lock| lock, job).await
    }

    pub async fn hosts_with<F>(
        &self,
        count: usize,
        options: fn(Lock) -> Lock,
        job: fn(Run) -> F,
    ) -> Result<Vec<Host>>
    where
        F: Future<Output = Result> + Send + 'static,
    {
        let mut hosts = Vec::new();
        for _ in 0..count {
            let client = self.client().await?;
            let job = self.observe(&client, job);
            let runner =
                options(client.lock("job")).spawn_every(PERIOD, move |_, time| job(time))?;
            hosts.push(Host { client, runner });
        }
        Ok(hosts)
    }

    /// Returns the job of a new host, which enters its runs in the journal.
    pub fn observe<F>(
        &self,
        client: &Client,
        job: fn(Run) -> F,
    ) -> impl Fn(SystemTime) -> futures_util::future::BoxFuture<'static, Result> + use<F>
    where
        F: Future<Output = Result> + Send + 'static,
    {
        let (fleet, lock) = (self.clone(), client.lock("job"));
        let mut journal = self.journal.lock().unwrap();
        let host = journal.hosts;
        journal.hosts += 1;
        move |time| {
            let since_origin = time.duration_since(fleet.origin).expect("slot 0 or later");
            let mut journal = fleet.journal.lock().unwrap();
            let attempt = Attempt {
                host,
                slot: (since_origin.as_secs() / PERIOD.as_secs()) as u32,
                number: journal.attempts.len(),
                delay: (fleet.origin_at + since_origin).elapsed(),
            };
            journal.attempts.push(attempt);
            drop(journal);
            let (lock, fleet) = (lock.clone(), fleet.clone());
            let journal = fleet.journal.clone();
            let run = job(Run {
                attempt,
                lock,
                fleet,
            });
            Box::pin(async move {
                run.await?;
                journal.lock().unwrap().succeeded.push(attempt.slot);
                Ok(())
            })
        }
    }

    pub fn time_of(&self, slot: u32) -> SystemTime {
        self.origin + slot * PERIOD
    }

    /// Sleeps until `seconds` after the time of `slot`.
    pub async fn until(&self, slot: u32, seconds: f64) {
        sleep_until(self.origin_at + slot * PERIOD + Duration::from_secs_f64(seconds)).await;
    }

    pub fn attempts(&self) -> Vec<Attempt> {
        self.journal.lock().unwrap().attempts.clone()
    }

    pub fn attempted(&self) -> Vec<u32> {
        self.attempts().iter().map(|it| it.slot).collect()
    }

    pub fn succeeded(&self) -> Vec<u32> {
        self.journal.lock().unwrap().succeeded.clone()
    }

    pub fn begun_steps(&self) -> Vec<u32> {
        self.journal.lock().unwrap().begun_steps.clone()
    }

    pub fn latest_host(&self) -> usize {
        self.attempts().last().expect("a run").host
    }
}

impl Host {
    /// Stops as the rustdoc teaches, and returns how long that took.
    pub async fn shut_down(&self) -> Duration {
        let started = Instant::now();
        let _ = timeout(GRACE, self.runner.stop()).await;
        self.client.close().await;
        started.elapsed()
    }
}

pub async fn short_job(_: Run) -> Result {
    sleep(2 * SECOND).await;
    Ok(())
}

pub async fn failing_job(_: Run) -> Result {
    anyhow::bail!("a bug")
}

/// Makes the steps `10 * slot..10 * slot + 10` that are left, each in a write of four seconds.
pub async fn long_job(
    Run {
        attempt,
        lock,
        fleet,
    }: Run,
) -> Result {
    let marked = fleet.journal.lock().unwrap().marked_steps.clone();
    for step in (0..10).map(|it| 10 * attempt.slot + it).filter(|it| !marked.contains(it)) {
        let journal = fleet.journal.clone();
        let write = async move {
            journal.lock().unwrap().begun_steps.push(step);
            sleep(4 * SECOND).await;
            journal.lock().unwrap().marked_steps.push(step);
            anyhow::Ok(())
        };
        lock.call_to_completion(|_| write).await?;
    }
    Ok(())
}
