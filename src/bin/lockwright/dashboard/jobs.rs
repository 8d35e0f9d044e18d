//! Lists the scheduled jobs on demand, and shares the result between requests.
//!
//! This scan is separate from the [poller](super::poller)'s, because records change rarely and a
//! failure to read them must not hide the locks.

use std::time::Duration;

use lockwright::cli_support::{Feature, supports};
use lockwright::{Client, LockError};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::slots::{self, Job};

/// The pause after a scan, as a multiple of its duration. Limits the load on the backend.
const PAUSE_FACTOR: u32 = 20;
const MIN_PAUSE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Jobs {
    latest: Mutex<Option<Scan>>,
}

struct Scan {
    jobs: Vec<Job>,
    expires_at: Instant,
}

impl Jobs {
    pub async fn list(&self, client: &Client) -> Result<Vec<Job>, LockError> {
        if !supports(client, Feature::FencedValues) {
            return Ok(Vec::new());
        }
        let mut latest = self.latest.lock().await;
        let started = Instant::now();
        if let Some(scan) = latest.as_ref().filter(|scan| started < scan.expires_at) {
            return Ok(scan.jobs.clone());
        }
        let jobs = slots::list(client, "*").await?;
        *latest = Some(Scan {
            jobs: jobs.clone(),
            expires_at: Instant::now() + MIN_PAUSE.max(PAUSE_FACTOR * started.elapsed()),
        });
        Ok(jobs)
    }
}
