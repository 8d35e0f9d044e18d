//! Open-loop traffic: calls arrive as a Poisson process, whether or not earlier ones have ended.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

use crate::fleet::Fleet;
use crate::recorder::{Call, Failure, Work};

/// The calls that have become due are started this often.
const TICK: Duration = Duration::from_millis(1);

/// Calls a second, in the whole fleet.
#[derive(Clone, Copy)]
pub struct Rates {
    pub lookups: usize,
    pub writes: usize,
    pub jobs: usize,
    pub nested: usize,
}

impl Rates {
    fn of(self, work: Work) -> f64 {
        (match work {
            Work::Lookup => self.lookups,
            Work::Write => self.writes,
            Work::Job => self.jobs,
            Work::Nested => self.nested,
        }) as f64
    }
}

/// A weighted choice of an index.
pub struct Distribution {
    cumulative: Vec<f64>,
    total: f64,
}

impl Distribution {
    fn new(weights: impl IntoIterator<Item = f64>) -> Self {
        let (mut cumulative, mut total) = (Vec::new(), 0.0);
        for weight in weights {
            total += weight;
            cumulative.push(total);
        }
        Self { cumulative, total }
    }

    pub fn uniform(count: usize) -> Self {
        Self::new(vec![1.0; count])
    }

    pub fn zipf(count: usize) -> Self {
        Self::new((1..=count).map(|rank| (rank as f64).powf(-0.99)))
    }

    fn sample(&self) -> usize {
        let point = fastrand::f64() * self.total;
        self.cumulative.partition_point(|sum| *sum < point)
    }
}

pub struct Mix {
    pub rates: Rates,
    /// For both lookups and writes.
    pub keys: Distribution,
    pub lookup_timeout: Option<Duration>,
}

/// Arrivals end when this is dropped. The calls that have started continue.
pub struct Traffic {
    _stop: mpsc::Sender<()>,
}

impl Traffic {
    /// Uses a thread, so that a busy runtime does not slow the arrivals down.
    pub fn start(fleet: Arc<Fleet>, mix: Mix) -> Self {
        let (stop, stopped) = mpsc::channel();
        let runtime = Handle::current();
        thread::spawn(move || {
            let _context = runtime.enter();
            let kinds = Distribution::new(Work::ALL.map(|work| mix.rates.of(work)));
            let (mut due, mut number) = (Instant::now(), 0);
            while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                let now = Instant::now();
                while due <= now {
                    let work = Work::ALL[kinds.sample()];
                    spawn(&fleet, &mix, Call { due, number, work });
                    due +=
                        Duration::from_secs_f64((1.0 - fastrand::f64()).ln().abs() / kinds.total);
                    number += 1;
                }
            }
        });
        Self { _stop: stop }
    }
}

fn spawn(fleet: &Fleet, mix: &Mix, call: Call) {
    let (world, member, key) = (fleet.world.clone(), fleet.any_member(), mix.keys.sample());
    let deadline = mix.lookup_timeout.map(|timeout| call.due + timeout);
    world.recorder().on_start(call);
    tokio::spawn(async move {
        // The boxes keep the task of a lookup small.
        let result = match (call.work, deadline) {
            (Work::Lookup, None) => member.lookup(key).await,
            (Work::Lookup, Some(deadline)) => {
                timeout_at(deadline, member.lookup(key)).await.unwrap_or(Err(Failure::TimedOut))
            }
            (Work::Write, _) => Box::pin(member.write(key)).await,
            (Work::Job, _) => Box::pin(member.job()).await,
            (Work::Nested, _) => Box::pin(member.nested()).await,
        };
        world.record(result);
        world.recorder().on_end(call);
    });
}
