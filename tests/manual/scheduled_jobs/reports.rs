//! The guide's first program, with a job that follows a script and records its runs.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use lockwright::{Client, JobRunner};
use support::failures::Failure;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// For virtual time. A run can outlast two of these, and still end within its `max_hold`.
pub const PERIOD: Duration = Duration::from_secs(240);
pub const MAX_HOLD: Duration = Duration::from_secs(600);

extracted!("docs/scheduled-jobs.md", schedule_report, shut_down);

/// The same function, for real time.
pub mod every_second {
    use super::{Client, Duration, JobRunner, Mailer, Result, send_report};

    const PERIOD: Duration = Duration::from_secs(1);

    extracted!("docs/scheduled-jobs.md", schedule_report);
}

/// What one run does. Those after the script succeed at once.
#[derive(Clone, Copy)]
pub enum Step {
    Meets(Failure),
    Takes(Duration),
}

#[derive(Clone, Copy, Debug)]
pub struct Run {
    pub host: usize,
    pub time: SystemTime,
    pub started: Instant,
    /// Also set by an error, a panic or a cancellation.
    pub ended: Option<Instant>,
    pub has_succeeded: bool,
}

/// The runs of all hosts.
#[derive(Clone)]
pub struct Reports {
    script: Arc<Mutex<VecDeque<Step>>>,
    runs: watch::Sender<Vec<Run>>,
}

impl Reports {
    pub fn new(script: impl IntoIterator<Item = Step>) -> Self {
        Self {
            script: Arc::new(Mutex::new(script.into_iter().collect())),
            runs: watch::Sender::default(),
        }
    }

    pub fn mailer(&self, host: usize) -> Mailer {
        let reports = self.clone();
        Mailer { host, reports }
    }

    pub fn schedule_on(&self, hosts: &[Client]) -> Result<Vec<JobRunner>> {
        let schedule = |(host, client)| schedule_report(client, self.mailer(host));
        hosts.iter().enumerate().map(schedule).collect()
    }

    pub fn runs(&self) -> Vec<Run> {
        self.runs.borrow().clone()
    }

    /// Waits until the run with this index has started.
    pub async fn started(&self, index: usize) -> Result<Run> {
        self.wait_for(index, |_| true).await
    }

    pub async fn ended(&self, index: usize) -> Result<Run> {
        self.wait_for(index, |run| run.ended.is_some()).await
    }

    async fn wait_for(&self, index: usize, condition: fn(&Run) -> bool) -> Result<Run> {
        let mut runs = self.runs.subscribe();
        let found = runs.wait_for(|runs| runs.get(index).is_some_and(condition));
        Ok(timeout(MAX_HOLD + PERIOD, found).await??[index])
    }
}

#[derive(Clone)]
pub struct Mailer {
    host: usize,
    reports: Reports,
}

/// Records the end of a run when it is dropped.
struct Running {
    reports: Reports,
    index: usize,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.reports
            .runs
            .send_modify(|runs| runs[self.index].ended = Some(Instant::now()));
    }
}

async fn send_report(Mailer { host, reports }: Mailer, time: SystemTime) -> Result<()> {
    // Every test has one thread, so no other run can take this index.
    let index = reports.runs().len();
    let run = Run {
        host,
        time,
        started: Instant::now(),
        ended: None,
        has_succeeded: false,
    };
    reports.runs.send_modify(|runs| runs.push(run));
    let step = reports.script.lock().unwrap().pop_front();
    let running = Running { reports, index };
    match step {
        Some(Step::Meets(failure)) => failure.strike_work(MAX_HOLD).await?,
        Some(Step::Takes(duration)) => sleep(duration).await,
        None => {}
    }
    running.reports.runs.send_modify(|runs| runs[index].has_succeeded = true);
    Ok(())
}
