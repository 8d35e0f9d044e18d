//! Runs the tasks of a workload, and measures the part after its setup.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::table::Cost;
use crate::fleet::{Client, Fleet, Outcome, arrival_gap};

/// How long the tasks may take after the last has started. The unfinished ones count as failures.
const TIME_LIMIT: Duration = Duration::from_secs(120);

pub struct Meter {
    pub fleet: Fleet,
    tasks: RefCell<JoinSet<Outcome>>,
    background: RefCell<JoinSet<()>>,
    tally: Arc<Mutex<Tally>>,
}

#[derive(Default)]
struct Tally {
    slowest_lookup: Duration,
    /// When each unfinished lookup began.
    open_lookups: Vec<Instant>,
    failures: usize,
}

impl Meter {
    pub fn new(fleet: Fleet) -> Self {
        Self {
            fleet,
            tasks: RefCell::default(),
            background: RefCell::default(),
            tally: Arc::default(),
        }
    }

    /// Starts a task that the measurement waits for.
    pub fn spawn(&self, task: impl Future<Output = Outcome> + Send + 'static) {
        self.tasks.borrow_mut().spawn(task);
    }

    /// Starts a task that it does not wait for.
    pub fn spawn_background(&self, task: impl Future<Output = Outcome> + Send + 'static) {
        let tally = self.tally.clone();
        self.background.borrow_mut().spawn(async move {
            let outcome = task.await;
            tally.lock().unwrap().failures += usize::from(outcome.is_err());
        });
    }

    /// Makes each client look up one of the first `keys` after another, with random pauses.
    pub fn keep_reading(&self, clients: &[Client], keys: usize, mean_pause: Duration) {
        for (seed, client) in (0..).zip(clients.iter().cloned()) {
            let (tally, mut random) = (self.tally.clone(), fastrand::Rng::with_seed(seed));
            self.background.borrow_mut().spawn(async move {
                loop {
                    sleep(arrival_gap(&mut random, mean_pause)).await;
                    let began = Instant::now();
                    tally.lock().unwrap().open_lookups.push(began);
                    let outcome = client.get(random.usize(..keys)).await;
                    tally.lock().unwrap().end_lookup(began, outcome);
                }
            });
        }
    }

    /// Returns the cost from now until `work` and the spawned tasks have ended.
    pub async fn measure(&self, work: impl Future<Output = Outcome>) -> Cost {
        self.fleet.server.take_usage();
        let (began, earlier_loads) = (Instant::now(), self.fleet.rows.loads());
        let mut failures = usize::from(work.await.is_err());
        let mut tasks = self.tasks.take();
        let finish = async {
            while let Some(outcome) = tasks.join_next().await {
                failures += usize::from(outcome.unwrap().is_err());
            }
        };
        let _ = timeout(TIME_LIMIT, finish).await;

        let (usage, tally) = (self.fleet.server.take_usage(), self.tally.lock().unwrap());
        let waits = tally.open_lookups.iter().map(Instant::elapsed);
        [
            usage.requests,
            usage.calls,
            usage.reply_bytes,
            usage.fields_read,
            self.fleet.rows.loads() - earlier_loads,
            began.elapsed().as_millis() as usize,
            waits.fold(tally.slowest_lookup, Duration::max).as_millis() as usize,
            failures + tasks.len() + tally.failures,
        ]
    }

    /// Returns the cost from now until the spawned tasks have ended.
    pub async fn measure_tasks(&self) -> Cost {
        self.measure(async { Ok(()) }).await
    }

    pub async fn close(self) {
        let mut background = self.background.into_inner();
        while let Some(result) = background.try_join_next() {
            result.expect("a background task panicked");
        }
        drop(background);
        self.fleet.close().await;
    }
}

impl Tally {
    fn end_lookup(&mut self, began: Instant, outcome: Outcome) {
        let index = self.open_lookups.iter().position(|it| *it == began);
        self.open_lookups.swap_remove(index.unwrap());
        self.slowest_lookup = self.slowest_lookup.max(began.elapsed());
        self.failures += usize::from(outcome.is_err());
    }
}
