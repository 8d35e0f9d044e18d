//! Which of a client's writes a failover may have lost.

use tokio::time::Instant;

/// The writes that a new primary may not know of.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum LostWrites {
    /// Those that had not ended before this time.
    Since(Instant),
    /// The backend cannot tell, so any write may be lost.
    Unknown,
}

impl LostWrites {
    /// Returns whether a write that ended at this time may be lost.
    pub fn includes(self, ended_at: Instant) -> bool {
        match self {
            Self::Since(time) => ended_at >= time,
            Self::Unknown => true,
        }
    }

    pub fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::Since(time), Self::Since(other)) => Self::Since(time.min(other)),
            _ => Self::Unknown,
        }
    }
}
