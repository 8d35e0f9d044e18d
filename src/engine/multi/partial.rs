//! The names that an acquire of several has so far.

use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use crate::engine::lease::waiters::MIN_OUTAGE;
use crate::engine::reentry::part::{GuardPart, Release};
use crate::engine::session::Session;
use crate::engine::session::tasks::TaskOutput;
use crate::error::Lost;
use crate::runtime::join_all;

/// Its parts expire after one lease if the future that owns it is no longer polled.
pub struct Partial {
    pub parts: Vec<GuardPart>,
    session: Arc<Session>,
    lease: Duration,
    next_extension: Instant,
    releases: Vec<TaskOutput<Result<(), Lost>>>,
}

/// All names of a multi-lock, sorted by name, and the token that each has been raised to.
pub struct Complete {
    pub parts: Vec<GuardPart>,
    pub token: i64,
}

impl Partial {
    pub fn new(session: &Arc<Session>, lease: Duration) -> Self {
        Self {
            parts: Vec::new(),
            session: session.clone(),
            lease,
            next_extension: Instant::now() + lease / 3,
            releases: Vec::new(),
        }
    }

    pub fn push(&mut self, part: GuardPart) {
        part.make_provisional(self.lease);
        self.parts.push(part);
    }

    /// Returns the time that the request for the latest part took.
    pub fn round_trip(&self) -> Duration {
        self.parts
            .last()
            .map_or(Duration::ZERO, |part| part.view().ticket().round_trip())
    }

    /// Adds the parts before the first gap, and releases the rest. Returns whether there was no gap.
    pub fn push_prefix(&mut self, parts: Vec<Option<GuardPart>>) -> bool {
        let mut parts = parts.into_iter();
        while let Some(part) = parts.next() {
            let Some(part) = part else {
                self.discard(parts.flatten().collect());
                return false;
            };
            self.push(part);
        }
        true
    }

    /// Keeps the parts from expiring for as long as `future` is polled.
    pub async fn hold_during<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            if let Ok(output) = timeout_at(self.next_extension, &mut future).await {
                return output;
            }
            // A part that has expired while the future was not polled stays lost.
            for part in self.parts.iter().filter(|part| part.view().is_held()) {
                part.make_provisional(self.lease);
            }
            self.next_extension = Instant::now() + self.lease / 3;
        }
    }

    /// Starts to release `parts`. The caller never had them, so their loss is of no consequence.
    fn discard(&mut self, parts: Vec<GuardPart>) {
        self.releases.retain(|release| !release.is_ready());
        let release = self.session.tasks.start(Release::Parts(parts).wait());
        self.releases.extend(release);
    }

    pub fn clear(&mut self) {
        let parts = mem::take(&mut self.parts);
        self.discard(parts);
    }

    /// Waits until others can acquire all names again, unless the backend is unresponsive.
    pub async fn give_up(mut self) {
        self.clear();
        let _ = timeout(MIN_OUTAGE, join_all(self.releases)).await;
    }

    /// Returns `None` if a name has been lost.
    pub fn complete(&mut self, token: i64) -> Option<Complete> {
        if !self.parts.iter().all(|part| part.view().is_held()) {
            return None;
        }
        self.parts.iter().for_each(GuardPart::confirm);
        self.parts
            .sort_unstable_by(|left, right| left.view().name().cmp(right.view().name()));
        Some(Complete {
            parts: mem::take(&mut self.parts),
            token,
        })
    }
}
