//! Lets the connection to one primary ask the others whether it still has its slots.

use std::sync::{Arc, Mutex, Weak};

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{SlotMap, parse_slot_ranges};
use crate::backend::redis::connection::Connection;
use crate::backend::redis::primary::authority::{Peers, Verdict, quorum};
use crate::sync::MutexExt;

pub(super) struct OtherPrimaries {
    /// Weak, because the map owns the connections that ask.
    pub map: Weak<Mutex<SlotMap>>,
    pub refresh_requested: Arc<Notify>,
}

impl Peers for OtherPrimaries {
    fn vote<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Option<Verdict>> {
        Box::pin(self.count_votes(address))
    }

    fn refresh_slot_map(&self) {
        self.refresh_requested.notify_one();
    }
}

impl OtherPrimaries {
    async fn count_votes(&self, address: &str) -> Option<Verdict> {
        let asked_at = Instant::now();
        let is_named = async |voter: Arc<Connection>| {
            let reply = voter.send(&["CLUSTER", "SLOTS"]).await.ok()?;
            let assignments = parse_slot_ranges(&reply, voter.address());
            Some(assignments.iter().any(|it| it.primary.to_string() == address))
        };
        let mut votes = FuturesUnordered::from_iter(self.others(address).into_iter().map(is_named));
        let mut missing = Some(quorum(votes.len())).filter(|it| *it > 0)?;
        while let Some(vote) = votes.next().await {
            match vote {
                Some(false) => return Some(Verdict::Replaced),
                Some(true) if missing == 1 => return Some(Verdict::Confirmed(asked_at)),
                Some(true) => missing -= 1,
                None => {}
            }
        }
        Some(Verdict::Unknown)
    }

    fn others(&self, address: &str) -> Vec<Arc<Connection>> {
        let Some(map) = self.map.upgrade() else {
            return Vec::new();
        };
        let map = map.lock_unpoisoned();
        // While refreshes fail, the nodes include the seeds, which may be replicas.
        let is_voter = |node: &&Arc<Connection>| {
            node.address().to_string() != address
                && map.ranges.values().any(|it| it == node.address())
        };
        map.nodes.values().filter(is_voter).cloned().collect()
    }
}
