//! Work whose locks `close` must not release under it.
//!
//! `close` waits for such work for a while. If it is still running then, a commit may be on its
//! way, so its holds are left to expire.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use tokio::sync::watch;
use tokio::time::timeout;

use super::Session;
use super::ticket::Ticket;

/// The tickets of each piece of work, which also holds a receiver.
pub(super) type RunningWork = watch::Sender<Vec<Weak<[Arc<Ticket>]>>>;

/// Makes `close` wait until it is dropped.
pub struct UncancellableWork {
    tickets: Arc<[Arc<Ticket>]>,
    _close_delay: watch::Receiver<Vec<Weak<[Arc<Ticket>]>>>,
}

impl Session {
    pub fn begin_uncancellable(&self, tickets: Arc<[Arc<Ticket>]>) -> UncancellableWork {
        self.uncancellable_work.send_modify(|running| {
            if running.len() == running.capacity() {
                running.retain(|tickets| tickets.strong_count() > 0);
            }
            running.push(Arc::downgrade(&tickets));
        });
        UncancellableWork {
            tickets,
            _close_delay: self.uncancellable_work.subscribe(),
        }
    }

    /// Waits for up to `unavailable_after`.
    pub(super) async fn let_uncancellable_work_finish(&self) {
        let finished = self.uncancellable_work.closed();
        let _ = timeout(self.config.unavailable_after, finished).await;
        let running = self.uncancellable_work.borrow();
        for tickets in running.iter().filter_map(Weak::upgrade) {
            (tickets.iter()).for_each(|ticket| ticket.must_expire.store(true, Relaxed));
        }
    }
}

impl UncancellableWork {
    /// Lets `close` release the holds once it has stopped waiting.
    pub fn finish(&mut self) {
        self.tickets = Arc::new([]);
    }
}
