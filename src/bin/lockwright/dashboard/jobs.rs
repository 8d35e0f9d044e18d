//! Lists the scheduled jobs on demand, and shares the result between requests.
//!
//! This scan is separate from the [poller](super::poller)'s, because records change rarely and a
//! failure to read them must not hide the locks.

use std::time::Duration;

use lockwright::cli_support::{Feature, supports};
use lockwright::{Client, LockError};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::pacer::Pacer;
use crate::slots::{self, Job};

/// The pause after a scan, as a multiple of its duration. Limits the load on the backend.
const PAUSE_FACTOR: u32 = 20;
const MIN_PAUSE: Duration = Duration::from_secs(2);

pub struct Jobs(Mutex<State>);

struct State {
    latest: Listing,
    next_scan: Instant,
    pacer: Pacer,
}

#[derive(Clone)]
pub struct Listing {
    pub jobs: Vec<Job>,
    pub taken_at: Instant,
}

impl Listing {
    fn new(jobs: Vec<Job>) -> Self {
        Self {
            jobs,
            taken_at: Instant::now(),
        }
    }
}

impl Default for Jobs {
    fn default() -> Self {
        Self(Mutex::new(State {
            latest: Listing::new(Vec::new()),
            next_scan: Instant::now(),
            pacer: Pacer::new(PAUSE_FACTOR),
        }))
    }
}

impl Jobs {
    pub async fn list(&self, client: &Client) -> Result<Listing, LockError> {
        if !supports(client, Feature::FencedValues) {
            return Ok(Listing::new(Vec::new()));
        }
        let mut state = self.0.lock().await;
        let started = Instant::now();
        if started >= state.next_scan {
            state.latest = Listing::new(slots::list(client, "*").await?);
            let pause = state.pacer.pause_after(started.elapsed());
            state.next_scan = Instant::now() + pause.max(MIN_PAUSE);
        }
        Ok(state.latest.clone())
    }
}
