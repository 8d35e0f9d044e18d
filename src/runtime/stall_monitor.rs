//! A process-wide thread that keeps background tasks running while a worker is blocked.
//!
//! It samples the workers of each runtime that has such tasks. While some are blocked and some are
//! not, it moves every [`Task`] to a new host. That also unparks a worker to poll timers and
//! sockets, which tokio otherwise leaves to the blocked one.
//!
//! A worker that is busy, or that the operating system has not run, looks blocked for a moment too.
//! Moving tasks is harmless then. [`Stall`] has the evidence for measures that are not.
//!
//! Tasks never leave their runtime. If all its workers are blocked, renewal therefore stops.

use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::process_local::ProcessLocal;
use super::task::Task;
use crate::sync::MutexExt;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A check that is later than this shows that the machine is overloaded.
const MAX_LATENESS: Duration = Duration::from_millis(20);

/// The monitor thread runs exactly while this is not empty.
static RUNTIMES: ProcessLocal<Mutex<Vec<Monitored>>> = ProcessLocal::new();

struct Monitored {
    runtime: Handle,
    tasks: Vec<Weak<Task>>,
    workers: Workers,
    /// The result of the last check. Every check notifies while a stall lasts.
    stall: watch::Sender<Option<Stall>>,
}

/// Some workers of a runtime have made no progress since the previous check, and some have.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Stall {
    /// For how many checks one worker has made no progress while another had nothing to do. This
    /// does not grow while the runtime is saturated, or while the machine is too busy to run the
    /// monitor on time.
    #[allow(dead_code, reason = "only the fred driver needs it")]
    pub confirmations: u32,
}

#[derive(Default)]
struct Workers(Vec<Worker>);

struct Worker {
    activity: Activity,
    confirmations: u32,
}

/// A worker's counters. tokio updates them when it parks or unparks, and every few dozen polls.
#[derive(Clone, Copy, PartialEq)]
struct Activity {
    parks_and_unparks: u64,
    busy: Duration,
}

impl Activity {
    fn is_parked(&self) -> bool {
        self.parks_and_unparks % 2 == 1
    }

    fn is_blocked_since(&self, earlier: &Self) -> bool {
        !self.is_parked() && self == earlier
    }

    fn has_idled_since(&self, earlier: &Self) -> bool {
        self.is_parked() || self.parks_and_unparks != earlier.parks_and_unparks
    }
}

impl Workers {
    /// Records a sample that was taken `elapsed` after the previous one.
    fn record(&mut self, sample: &[Activity], elapsed: Duration) -> Option<Stall> {
        if self.0.is_empty() {
            let start = |&activity| Worker {
                activity,
                confirmations: 0,
            };
            self.0 = sample.iter().map(start).collect();
            return None;
        }
        let mut pairs = sample.iter().zip(&self.0);
        let has_spare_time = pairs.any(|(now, earlier)| now.has_idled_since(&earlier.activity));
        let is_conclusive = has_spare_time && elapsed < CHECK_INTERVAL + MAX_LATENESS;
        let mut blocked = 0;
        for (now, worker) in sample.iter().zip(&mut self.0) {
            if now.is_blocked_since(&worker.activity) {
                blocked += 1;
                worker.confirmations += u32::from(is_conclusive);
            } else {
                worker.confirmations = 0;
            }
            worker.activity = *now;
        }
        let confirmations = self.0.iter().map(|worker| worker.confirmations).max()?;
        (1..sample.len()).contains(&blocked).then_some(Stall { confirmations })
    }
}

/// Monitors `runtime` for as long as `task` exists.
pub(super) fn register(runtime: &Handle, task: &Arc<Task>) {
    let mut runtimes = RUNTIMES.current().lock_unpoisoned();
    if let Some(known) = runtimes.iter_mut().find(|known| known.is(runtime)) {
        known.tasks.push(Arc::downgrade(task));
    } else if runtimes.is_empty()
        && let Err(error) = thread::Builder::new().name("lockwright".into()).spawn(monitor)
    {
        tracing::warn!(%error, "cannot start the stall monitor: a blocking task may delay lease renewal");
    } else {
        runtimes.push(Monitored {
            runtime: runtime.clone(),
            tasks: vec![Arc::downgrade(task)],
            workers: Workers::default(),
            stall: watch::Sender::new(None),
        });
    }
}

/// Reports whether some, but not all, workers of the current runtime are blocked. While they are,
/// the value is sent again after every check.
#[allow(dead_code, reason = "only the fred driver needs it")]
pub(crate) fn watch_stalls() -> watch::Receiver<Option<Stall>> {
    let current = Handle::current();
    let runtimes = RUNTIMES.current().lock_unpoisoned();
    match runtimes.iter().find(|known| known.is(&current)) {
        Some(known) => known.stall.subscribe(),
        None => watch::channel(None).1,
    }
}

fn monitor() {
    loop {
        let slept_at = Instant::now();
        thread::sleep(CHECK_INTERVAL);
        let elapsed = slept_at.elapsed();
        let mut runtimes = RUNTIMES.current().lock_unpoisoned();
        runtimes.retain_mut(|known| {
            known.tasks.retain(|task| task.strong_count() > 0);
            !known.tasks.is_empty()
        });
        if runtimes.is_empty() {
            return;
        }
        let stalled: Vec<_> = runtimes
            .iter_mut()
            .filter_map(|known| {
                known.check(elapsed).then(|| (known.runtime.clone(), known.tasks.clone()))
            })
            .collect();
        // Dropping the last reference to a task can spawn another.
        drop(runtimes);
        for (runtime, tasks) in stalled {
            for task in tasks.iter().filter_map(Weak::upgrade) {
                task.move_to_new_host(&runtime);
            }
        }
    }
}

impl Monitored {
    fn is(&self, runtime: &Handle) -> bool {
        self.runtime.id() == runtime.id()
    }

    /// Samples the workers, and returns whether the runtime is stalled.
    fn check(&mut self, elapsed: Duration) -> bool {
        let metrics = self.runtime.metrics();
        let sample: Vec<_> = (0..metrics.num_workers())
            .map(|worker| Activity {
                parks_and_unparks: metrics.worker_park_unpark_count(worker),
                busy: metrics.worker_total_busy_duration(worker),
            })
            .collect();
        let stall = self.workers.record(&sample, elapsed);
        self.stall
            .send_if_modified(|last| std::mem::replace(last, stall).or(stall).is_some());
        stall.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARKED: Activity = Activity {
        parks_and_unparks: 1,
        busy: Duration::ZERO,
    };

    const fn running(busy_millis: u64) -> Activity {
        Activity {
            parks_and_unparks: 0,
            busy: Duration::from_millis(busy_millis),
        }
    }

    /// Returns the confirmations of the stall that the last of ten checks reports.
    fn confirmations<const N: usize>(
        elapsed: Duration,
        sample: impl Fn(u64) -> [Activity; N],
    ) -> Option<u32> {
        let mut workers = Workers::default();
        let stalls: Vec<_> = (0..=10).map(|n| workers.record(&sample(n), elapsed)).collect();
        stalls[10].map(|stall| stall.confirmations)
    }

    #[test]
    fn blocked_worker_beside_an_idle_one_is_confirmed() {
        assert_eq!(
            confirmations(CHECK_INTERVAL, |_| [running(0), PARKED]),
            Some(10)
        );
        assert_eq!(
            confirmations(CHECK_INTERVAL, |n| [running(n), PARKED]),
            None
        );
        assert_eq!(confirmations(CHECK_INTERVAL, |_| [running(0); 2]), None);
    }

    #[test]
    fn overload_confirms_nothing() {
        let saturated = |n| [running(0), running(n)];
        assert_eq!(confirmations(CHECK_INTERVAL, saturated), Some(0));
        assert_eq!(
            confirmations(2 * CHECK_INTERVAL, |_| [running(0), PARKED]),
            Some(0)
        );
        let descheduled_in_turn = |n: u64| [running(n / 2), running(n.div_ceil(2)), PARKED];
        assert_eq!(confirmations(CHECK_INTERVAL, descheduled_in_turn), Some(1));
    }
}
