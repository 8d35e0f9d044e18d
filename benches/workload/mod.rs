//! The workloads of every throughput benchmark, for any Rust lock implementation.
//!
//! The Go and Java programs implement those that their libraries support.
#![allow(dead_code, reason = "each benchmark uses only some workloads")]

mod lockwright;
mod task;

use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

#[allow(unused_imports, reason = "only the comparison has a second build")]
pub(crate) use self::lockwright::implement_locks;
use self::task::Task;

/// The critical section is empty unless stated otherwise.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Workload {
    /// A new name for every acquire.
    Fresh,
    /// `Fresh`, without waiting for the release.
    Dropped,
    /// All tasks compete for one lock.
    Hot,
    /// `Hot`, through `Lock::with`.
    With,
    /// `Hot`, with a thread sleeping 1 ms in the critical section.
    Work,
    /// All tasks compete for one fair lock.
    Fair,
    /// All tasks compete for the permits of one semaphore.
    Permits,
    /// All tasks acquire one read lock.
    Read,
    /// 95% reads and 5% writes over 1,000 names.
    Mixed,
    /// The holder of a lock acquires it again.
    Reenter,
    /// The latency from one client's release to another client's acquire.
    Handoff,
    /// Requests for one lock arrive at random. Only the comparison has this, in its own module.
    Arrivals,
}

#[derive(Clone, Copy)]
pub enum Mode {
    Plain,
    Fair,
    Read,
    Write,
    Permit { limit: u32 },
}

/// How a critical section is written.
#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Form {
    /// An explicit acquire and release, unless the workload says otherwise.
    Guard,
    /// `Lock::call`.
    Call,
    /// `Lock::call_to_completion`, or `Lock::call` under a read lock.
    Write,
}

/// One client of a lock implementation.
pub trait Locks: Clone + Send + Sync + 'static {
    type Held: Send + 'static;

    fn lock(&self, name: &str, mode: Mode) -> impl Future<Output = Result<Self::Held>> + Send;

    fn unlock(&self, held: Self::Held) -> impl Future<Output = Result<()>> + Send;

    /// Releases in the background.
    fn drop_guard(&self, held: Self::Held) {
        let client = self.clone();
        tokio::spawn(async move { client.unlock(held).await });
    }

    /// Runs `work` under the lock. Only lockwright has more than one form.
    fn section<T: Send + 'static>(
        &self,
        name: &str,
        mode: Mode,
        _: Form,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> impl Future<Output = Result<T>> + Send {
        under_guard(self, name, mode, work)
    }

    /// Runs `work` under the lock, which `work` can re-enter if the implementation is reentrant.
    fn with(
        &self,
        name: &str,
        work: impl Future<Output = Result<()>> + Send,
    ) -> impl Future<Output = Result<()>> + Send {
        under_guard(self, name, Mode::Plain, work)
    }
}

pub async fn under_guard<T>(
    client: &impl Locks,
    name: &str,
    mode: Mode,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let held = client.lock(name, mode).await?;
    let output = work.await?;
    client.unlock(held).await.map(|()| output)
}

/// One round of a workload.
#[derive(Clone, Copy)]
pub struct Round<'a> {
    pub workload: Workload,
    pub form: Form,
    /// The total over all clients.
    pub tasks: usize,
    /// The prefix of the lock names.
    pub name: &'a str,
    pub length: Duration,
}

pub struct Measurement {
    /// Cycles per second, or the microseconds of a handoff.
    pub result: f64,
    pub p50_wait_micros: f64,
    pub p99_wait_micros: f64,
    /// Jain's index of the cycles per task.
    pub fairness: f64,
}

impl Round<'_> {
    pub async fn run<L: Locks>(self, clients: &[L]) -> Result<Measurement> {
        if self.workload == Workload::Handoff {
            return Ok(Measurement {
                result: self.handoff_latency(clients).await?,
                p50_wait_micros: f64::NAN,
                p99_wait_micros: f64::NAN,
                fairness: f64::NAN,
            });
        }
        let end = Instant::now() + self.length;
        let spawn = |id: usize| {
            let task = Task::new(self, id, end);
            tokio::spawn(task.run(clients[id % clients.len()].clone()))
        };
        let tasks = try_join_all((0..self.tasks).map(spawn)).await?;
        let tasks: Vec<Task> = tasks.into_iter().collect::<Result<_>>()?;

        let mut waits: Vec<_> = tasks.iter().flat_map(|task| &task.waits).collect();
        waits.sort_unstable();
        let percentile = |rank: usize| waits[waits.len() * rank / 100].as_secs_f64() * 1e6;
        let cycles = || tasks.iter().map(|task| f64::from(task.cycles));
        let total: f64 = cycles().sum();
        let squares: f64 = cycles().map(|count| count * count).sum();
        Ok(Measurement {
            result: total / self.length.as_secs_f64(),
            p50_wait_micros: percentile(50),
            p99_wait_micros: percentile(99),
            fairness: total * total / (tasks.len() as f64 * squares),
        })
    }

    /// Returns the median time from the start of a release to the waiter's acquire, in microseconds.
    async fn handoff_latency<L: Locks>(self, clients: &[L]) -> Result<f64> {
        let (mut times, started) = (Vec::new(), Instant::now());
        while started.elapsed() < self.length {
            let held = clients[0].lock(self.name, Mode::Plain).await?;
            let (waiter, name) = (clients[1].clone(), self.name.to_owned());
            let next = tokio::spawn(async move {
                let held = waiter.lock(&name, Mode::Plain).await?;
                let acquired_at = Instant::now();
                waiter.unlock(held).await.map(|()| acquired_at)
            });
            tokio::time::sleep(Duration::from_millis(20)).await; // let the waiter start waiting
            let released = Instant::now();
            clients[0].unlock(held).await?;
            times.push((next.await?? - released).as_secs_f64() * 1e6);
        }
        Ok(median(times))
    }
}

pub fn median(numbers: impl IntoIterator<Item = f64>) -> f64 {
    let mut numbers: Vec<_> = numbers.into_iter().collect();
    numbers.sort_by(f64::total_cmp);
    numbers[numbers.len() / 2]
}
