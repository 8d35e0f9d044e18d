//! What the Redis backend supports in each setup.
//!
//! This file imports only `protocol`, because the simulation includes it by path.

use crate::protocol::timing::BACKOFF_THRESHOLD;
use crate::protocol::{Capabilities, Feature};

const FEATURES: &[Feature] = &[
    Feature::Semaphores,
    Feature::FairRwLocks,
    Feature::CountingSemaphores,
    Feature::FencedValues,
    Feature::KeptHolds,
    Feature::RemoteReentry,
    Feature::Assign,
    Feature::PerLockLeases,
    Feature::Transfer,
    Feature::Resize,
    Feature::FencedDelete,
    Feature::ContentionEvents,
];

const POLLING_FEATURES: &[Feature] = match FEATURES {
    [others @ .., Feature::ContentionEvents] => others,
    _ => panic!("`ContentionEvents` must be last, because polling mode omits it"),
};

/// Small enough that one script call does not block the server for long.
const RENEWAL_BATCH_SIZE: usize = 20;

/// Everything on which the capabilities depend.
#[derive(Clone, Copy)]
pub struct Setup {
    pub deployment: Deployment,
    pub wakeups: Wakeups,
    pub keeps_receipts: bool,
}

#[derive(Clone, Copy)]
pub enum Deployment {
    Standalone,
    Sentinel,
    Cluster,
}

/// How a waiter learns of a handoff.
#[derive(Clone, Copy)]
pub enum Wakeups {
    Events,
    Polling,
}

impl Setup {
    pub const fn capabilities(self) -> Capabilities {
        let is_sharded = matches!(self.deployment, Deployment::Cluster);
        let needs_polling = matches!(self.wakeups, Wakeups::Polling);
        let base = match self.wakeups {
            Wakeups::Events => Capabilities::new("Redis", FEATURES),
            Wakeups::Polling => Capabilities::new("polling Redis", POLLING_FEATURES),
        };
        Capabilities {
            // On a cluster, one script call cannot cover names in different slots.
            renewal_batch_size: if is_sharded { 1 } else { RENEWAL_BATCH_SIZE },
            prefers_relaxed_rechecks: is_sharded && !needs_polling,
            needs_polling,
            keeps_receipts: self.keeps_receipts,
            restores_positions: true,
            backoff_threshold: Some(BACKOFF_THRESHOLD),
            can_change_primary: !matches!(self.deployment, Deployment::Standalone),
            is_sharded,
            ..base
        }
    }
}
