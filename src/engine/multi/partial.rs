//! The names that an acquire of several has so far.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::engine::reentry::part::{GuardPart, Release};

/// Its parts expire after one lease if the future that owns it is no longer polled.
pub struct Partial {
    pub parts: Vec<GuardPart>,
    lease: Duration,
    next_extension: Instant,
}

/// All names of a multi-lock, sorted by name, and the token that each has been raised to.
pub struct Complete {
    pub parts: Vec<GuardPart>,
    pub token: i64,
}

impl Partial {
    pub fn new(lease: Duration) -> Self {
        Self {
            parts: Vec::new(),
            lease,
            next_extension: Instant::now() + lease / 3,
        }
    }

    pub fn push(&mut self, part: GuardPart) {
        part.make_provisional(self.lease);
        self.parts.push(part);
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

    /// Releases the parts, and waits until others can acquire them.
    pub async fn release(self) {
        // The caller never had these names, so their loss is of no consequence.
        let _ = Release::Parts(self.parts).wait().await;
    }

    /// Returns `None` if a name has been lost.
    pub fn complete(mut self, token: i64) -> Option<Complete> {
        if !self.parts.iter().all(|part| part.view().is_held()) {
            return None;
        }
        self.parts.iter().for_each(GuardPart::confirm);
        self.parts
            .sort_by(|left, right| left.view().name().cmp(right.view().name()));
        Some(Complete {
            parts: self.parts,
            token,
        })
    }
}
