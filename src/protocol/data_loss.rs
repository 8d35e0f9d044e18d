//! What a backend and its client exchange after the server may have lost its data.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::Request;

/// The server grants nothing for now, so that holders can reclaim their holds. The backend admits no
/// other lock request until every copy of this is dropped.
#[derive(Clone, Debug)]
pub struct DataLoss {
    pub kind: LossKind,
    is_recovering: Arc<oneshot::Sender<()>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(dead_code, reason = "only Redis reports a loss")]
pub enum LossKind {
    /// This connection has not used the server yet.
    BeforeFirstUse,
    /// A restart or a failover.
    NewServer,
    /// The same server has lost its data, most likely because somebody wanted that.
    Flush,
}

/// A hold that its client still relies on.
#[derive(Clone, Debug)]
#[allow(dead_code, reason = "only Redis restores holds")]
pub struct Claim {
    /// With the hold's current permits, owner and lease.
    pub request: Request,
    /// The largest token that the hold has issued.
    pub token: i64,
    /// How long ago it was granted.
    pub age: Duration,
}

impl DataLoss {
    /// Also returns a future that completes when the client has reclaimed what it can.
    #[allow(dead_code, reason = "only Redis reports a loss")]
    pub fn new(kind: LossKind) -> (Self, oneshot::Receiver<()>) {
        let (sender, recovered) = oneshot::channel();
        let is_recovering = Arc::new(sender);
        (
            Self {
                kind,
                is_recovering,
            },
            recovered,
        )
    }
}

impl PartialEq for DataLoss {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.is_recovering, &other.is_recovering)
    }
}
