//! Scans the backend on demand, at a limited rate, and shares the result between requests.
//!
//! A scan takes time in proportion to all keys in the database, so the rate follows its duration.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lockwright::{Client, LockError, cli_support};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::pacer::Pacer;
use crate::analysis::{Analysis, Analyzer, find_standbys};

/// The snapshot is discarded after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a scan, as a multiple of its duration. Limits the load on the backend.
const PAUSE_FACTOR: u32 = 4;
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// How long a request waits for a fresh snapshot before it accepts the previous one.
const REFRESH_WAIT: Duration = Duration::from_millis(500);
/// The additional wait if there is no previous snapshot.
const FIRST_SCAN_WAIT: Duration = Duration::from_secs(4);

#[derive(Clone)]
pub struct Snapshot {
    pub analysis: Result<Arc<Analysis>, LockError>,
    pub taken_at: SystemTime,
}

pub struct Poller {
    demand: Arc<Notify>,
    latest: watch::Receiver<Option<Snapshot>>,
}

impl Poller {
    pub fn spawn(client: Client) -> Self {
        let demand = Arc::new(Notify::new());
        let (sender, latest) = watch::channel(None);
        tokio::spawn(poll(client, demand.clone(), sender));
        Self { demand, latest }
    }

    /// Returns `None` while the first scan is running, which takes many seconds on a server with
    /// millions of keys.
    pub async fn snapshot(&self) -> Option<Snapshot> {
        let mut latest = self.latest.clone();
        latest.mark_unchanged();
        self.demand.notify_one();
        let _ = timeout(REFRESH_WAIT, latest.changed()).await;
        let _ = timeout(FIRST_SCAN_WAIT, latest.wait_for(Option::is_some)).await;
        latest.borrow().clone()
    }
}

async fn poll(client: Client, demand: Arc<Notify>, latest: watch::Sender<Option<Snapshot>>) {
    let mut analyzer = Analyzer::default();
    let mut pacer = Pacer::new(PAUSE_FACTOR);
    loop {
        if timeout(IDLE_TIMEOUT, demand.notified()).await.is_err() {
            latest.send_replace(None);
            continue;
        }
        let started = Instant::now();
        let scan = cli_support::scan(&client, "*").await;
        let pause = match scan {
            Ok(_) => pacer.pause_after(started.elapsed()),
            Err(_) => Duration::ZERO,
        };
        // The records of jobs are read during the pause. They cost the backend little, and rare scans
        // would miss a dead holder.
        let pause_end = Instant::now() + pause;
        let taken_at = SystemTime::now();
        let mut analysis = scan.map(|scan| analyzer.analyze(scan, taken_at));
        if let Ok(analysis) = &mut analysis {
            find_standbys(&client, &mut analysis.reports).await;
        }
        let analysis = analysis.map(Arc::new);
        latest.send_replace(Some(Snapshot { analysis, taken_at }));
        sleep_until(pause_end.max(Instant::now() + MIN_PAUSE)).await;
    }
}
