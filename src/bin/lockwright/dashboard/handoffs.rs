//! Records the handoff rate and wait time for the dashboard's charts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use lockwright::Client;
use serde::{Serialize, Serializer};

use super::trend::Trend;
use crate::output;

const BUCKET_SECONDS: u64 = 10;
/// Ten minutes.
const BUCKETS_SHOWN: u64 = 60;

#[derive(Clone)]
pub struct HandoffHistory(Arc<Mutex<State>>);

struct State {
    /// The bucket in which recording began, or `None` if the subscription failed.
    first_index: Option<u64>,
    buckets: BTreeMap<u64, Bucket>,
}

/// The handoffs of one interval. Serialized as `[mean wait in ms, count]`.
#[derive(Clone, Copy, Default)]
pub struct Bucket {
    mean_wait_ms: f64,
    count: u32,
}

impl Serialize for Bucket {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.mean_wait_ms.round() as u64, self.count).serialize(serializer)
    }
}

/// Returns the direction of the wait time, in the whole milliseconds that the chart shows, and of the
/// handoff rate.
pub fn trends(buckets: &[Bucket]) -> [Trend; 2] {
    let trend = |value: fn(&Bucket) -> f64| Trend::of(&Vec::from_iter(buckets.iter().map(value)));
    [
        trend(|it| it.mean_wait_ms.round()),
        trend(|it| it.count.into()),
    ]
}

impl HandoffHistory {
    /// Starts recording in a background task.
    pub fn subscribe(url: &str) -> Self {
        let history = Self(Arc::new(Mutex::new(State {
            first_index: Some(current_index()),
            buckets: BTreeMap::new(),
        })));
        let recorder = history.clone();
        let connect = Client::connect(url);
        tokio::spawn(async move {
            if let Err(error) = connect.hand_overs(|wait| recorder.record(wait)).await {
                output::report(&format!("handoff charts are disabled: {error}"));
                recorder.state().first_index = None;
            }
        });
        history
    }

    /// Returns the most recent completed buckets, oldest first.
    pub fn recent(&self) -> Vec<Bucket> {
        let state = self.state();
        let Some(first) = state.first_index else {
            return Vec::new();
        };
        let current = current_index();
        (first.max(current - BUCKETS_SHOWN)..current)
            .map(|index| state.buckets.get(&index).copied().unwrap_or_default())
            .collect()
    }

    fn record(&self, wait: Duration) {
        let buckets = &mut self.state().buckets;
        let bucket = buckets.entry(current_index()).or_default();
        let wait_ms = wait.as_secs_f64() * 1000.0;
        bucket.count += 1;
        bucket.mean_wait_ms += (wait_ms - bucket.mean_wait_ms) / f64::from(bucket.count);
        if buckets.len() as u64 > BUCKETS_SHOWN + 1 {
            buckets.pop_first();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("handoff history mutex poisoned")
    }
}

fn current_index() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / BUCKET_SECONDS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_that_are_shown_as_zero_are_steady() {
        let buckets = [0.1, 0.1, 0.4, 0.4].map(|mean_wait_ms| Bucket {
            mean_wait_ms,
            count: 9,
        });
        assert_eq!(trends(&buckets), [Trend::Steady; 2]);
    }
}
