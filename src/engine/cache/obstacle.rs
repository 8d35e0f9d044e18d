//! Finds the caches that have not released a lock for a writer, and how long they can keep it.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::engine::session::Session;
use crate::engine::session::waiting::Obstacle;
use crate::protocol::volume::CoveredHold;
use crate::protocol::{TicketId, TicketInfo};

/// Each covered hold costs a request, so only this many holds are examined.
const MAX_EXAMINED: usize = 8;

/// Keeps the writer from returning just before a lease ends.
const MARGIN: Duration = Duration::from_millis(50);

pub async fn find(session: &Session, lock: &str) -> Option<Obstacle> {
    let mut holds = session.backend.inspect_one(lock).await.ok()??.holders;
    holds.retain(|hold| TicketId::parse(&hold.ticket).is_for_cache());
    let examined = holds.iter().take(MAX_EXAMINED);
    let times = join_all(examined.map(|hold| time_left(session, lock, hold))).await;
    let longest = times.into_iter().flatten().max()?;
    Some(Obstacle {
        tickets: holds.into_iter().map(|hold| hold.ticket).collect(),
        until: Instant::now() + longest + MARGIN,
    })
}

/// Returns `None` if the hold can be revoked now.
async fn time_left(session: &Session, lock: &str, hold: &TicketInfo) -> Option<Duration> {
    let left = match CoveredHold::parse(lock, &hold.ticket) {
        Some(covered) => {
            let volume = session.backend.inspect_one(&covered.volume).await.ok()??;
            volume.holders.iter().find(|holder| !holder.is_read)?.left
        }
        None => hold.left,
    };
    // ZooKeeper does not report leases, and its sessions last one and a half.
    Some(left.unwrap_or(session.config.lease * 3 / 2))
}
