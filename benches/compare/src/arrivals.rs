//! Requests that arrive at random, whether or not earlier ones have ended, and how long they wait.
//!
//! In the other workloads every task is always waiting, which rewards a lock that lets one task win
//! repeatedly. Here each request counts once, as it does for the callers of a handler.

use std::fmt;
use std::iter::repeat_with;
use std::num::ParseIntError;
use std::str::FromStr;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use crate::Result;
use crate::workload::{Locks, Measurement, Mode, Round};

const WORK: Duration = Duration::from_millis(5);

/// When each request arrives, in microseconds. The remainder of that number chooses its client.
#[derive(Default)]
pub struct Schedule(Vec<u64>);

impl Schedule {
    /// Draws a Poisson process with exactly the expected number of requests, so that the load is the
    /// same in every run.
    pub fn random(per_second: f64, length: Duration) -> Self {
        let count = (per_second * length.as_secs_f64()) as usize;
        let time = || fastrand::u64(..length.as_micros() as u64);
        let mut times: Vec<_> = repeat_with(time).take(count).collect();
        times.sort_unstable();
        Self(times)
    }

    /// Waits for every request. The result is the rate until the last one has ended.
    pub async fn run<L: Locks>(&self, round: Round<'_>, clients: &[L]) -> Result<Measurement> {
        let (began, mut requests) = (Instant::now(), Vec::new());
        for &micros in &self.0 {
            sleep_until(began + Duration::from_micros(micros)).await;
            let client = clients[micros as usize % clients.len()].clone();
            let (name, arrived) = (round.name.to_owned(), Instant::now());
            let work = async move {
                let wait = arrived.elapsed();
                // tokio's timer would round this up, unlike those of Go and Java.
                spawn_blocking(|| std::thread::sleep(WORK)).await?;
                Ok(wait)
            };
            let form = round.form;
            let request = async move { client.section(&name, Mode::Plain, form, work).await };
            requests.push(tokio::spawn(request));
        }
        let mut waits = try_join_all(requests).await?.into_iter().collect::<Result<Vec<_>>>()?;
        let result = waits.len() as f64 / began.elapsed().as_secs_f64();
        waits.sort_unstable();
        let percentile = |rank: usize| waits[waits.len() * rank / 100].as_secs_f64() * 1e6;
        Ok(Measurement {
            result,
            p50_wait_micros: percentile(50),
            p99_wait_micros: percentile(99),
            fairness: f64::NAN,
        })
    }
}

/// Each time is preceded by a space.
impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        self.0.iter().try_for_each(|micros| write!(f, " {micros}"))
    }
}

impl FromStr for Schedule {
    type Err = ParseIntError;

    fn from_str(text: &str) -> std::result::Result<Self, ParseIntError> {
        let times = text.split_whitespace().map(str::parse);
        times.collect::<std::result::Result<_, _>>().map(Self)
    }
}
