//! Keeps the watchdog running while a task blocks a runtime worker.
//!
//! Only one tokio worker polls timers and sockets at a time. If it starts a task that blocks, the
//! idle workers stay parked and no timer fires. A process-wide thread therefore watches each
//! watchdog's schedule. When one is late, the thread spawns an empty task on its runtime, which
//! unparks another worker to take over.

use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use crate::sync::MutexExt;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The monitor thread runs exactly while this is not empty.
static HEARTBEATS: Mutex<Vec<Weak<Heartbeat>>> = Mutex::new(Vec::new());

pub struct Heartbeat {
    runtime: Handle,
    due: Mutex<Instant>,
}

impl Heartbeat {
    /// Monitors `runtime` until the heartbeat is dropped.
    pub fn register(runtime: &Handle) -> Arc<Self> {
        let heartbeat = Arc::new(Self {
            runtime: runtime.clone(),
            due: Mutex::new(Instant::now()),
        });
        // A single worker has no peer to take over.
        if runtime.metrics().num_workers() > 1 {
            let mut heartbeats = HEARTBEATS.lock_unpoisoned();
            if heartbeats.is_empty()
                && let Err(error) = thread::Builder::new()
                    .name("lockwright".into())
                    .spawn(monitor)
            {
                tracing::warn!(%error, "cannot start the stall monitor: a blocking task may delay lease renewal");
            } else {
                heartbeats.push(Arc::downgrade(&heartbeat));
            }
        }
        heartbeat
    }

    pub fn expect_next_within(&self, period: Duration) {
        *self.due.lock_unpoisoned() = Instant::now() + period;
    }
}

fn monitor() {
    loop {
        thread::sleep(CHECK_INTERVAL);
        let mut heartbeats = HEARTBEATS.lock_unpoisoned();
        heartbeats.retain(|heartbeat| heartbeat.strong_count() > 0);
        if heartbeats.is_empty() {
            return;
        }
        for heartbeat in heartbeats.iter().filter_map(Weak::upgrade) {
            if *heartbeat.due.lock_unpoisoned() < Instant::now() {
                heartbeat.runtime.spawn(async {});
            }
        }
    }
}
