//! Notices a reader that passes a queued writer because of an outage.
//!
//! A writer that is not fair loses its position if it is silent for too long. The reader behind it then
//! enters, which can end a real cycle. So the warnings up to that moment are no false alarms, and nor
//! are those of the searches that are then under way.

use std::sync::{Arc, Mutex, Weak};

use tokio::time::Instant;

use crate::engine::cache_timing::MIN_CYCLE_TIME;
use crate::protocol::Kind;
use crate::whole_client::coverage::Coverage;
use crate::whole_client::program::Target;

/// Follows the waits for a program's only read/write lock.
pub struct Overtaking {
    outage_end: Option<Instant>,
    log: Arc<Coverage>,
    writers: Mutex<Vec<Weak<Waiter>>>,
    passed_at: Mutex<Option<Instant>>,
}

/// Exists until its call has entered or failed.
pub struct Waiter {
    since: Instant,
    is_reader: bool,
}

impl Overtaking {
    pub fn new(outage_end: Option<Instant>, log: &Arc<Coverage>) -> Arc<Self> {
        Arc::new(Self {
            outage_end,
            log: log.clone(),
            writers: Mutex::default(),
            passed_at: Mutex::default(),
        })
    }

    pub fn wait(&self, targets: &[Target]) -> Arc<Waiter> {
        let includes = |kind| targets.iter().any(|it| it.kind == kind);
        let waiter = Arc::new(Waiter {
            since: Instant::now(),
            is_reader: includes(Kind::Read),
        });
        if includes(Kind::Write) {
            self.writers.lock().unwrap().push(Arc::downgrade(&waiter));
        }
        waiter
    }

    pub fn enter(&self, waiter: Arc<Waiter>) {
        let wait = waiter.since..=Instant::now();
        let is_ahead = |writer: Arc<Waiter>| writer.since <= waiter.since;
        if waiter.is_reader
            && self.outage_end.is_some_and(|end| wait.contains(&end))
            && self.writers.lock().unwrap().iter().filter_map(Weak::upgrade).any(is_ahead)
        {
            *self.passed_at.lock().unwrap() = Some(Instant::now());
        }
    }

    pub fn excuses_every_warning(&self) -> bool {
        // No search uses a listing that is older than this.
        let excused_until = self.passed_at.lock().unwrap().map(|at| at + MIN_CYCLE_TIME);
        excused_until.is_some_and(|end| self.log.last_cycle_warning() <= Some(end))
    }
}
