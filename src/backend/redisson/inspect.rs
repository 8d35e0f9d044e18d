//! Lists Redisson locks.
//!
//! Their keys have no common prefix, so a lock is recognized by its shape: a hash with a TTL whose
//! fields are holder IDs. Waiters are found through their private channels.

use std::collections::BTreeSet;
use std::time::Duration;

use super::keys::{Keys, LockClass, queue_key};
use crate::backend::redis::connection::Connection;
use crate::backend::redis::keys::escape_glob;
use crate::backend::redis::router::Router;
use crate::protocol::{
    ALL_PERMITS, BackendError, Cause, LockInfo, Result, Selection, TicketId, TicketInfo,
};
use crate::runtime::{sort_by_key, try_join_all};

/// How many hashes are read concurrently.
const READS_PER_BATCH: usize = 1000;

pub async fn inspect(router: &Router, keys: &Keys, selection: Selection) -> Result<Vec<LockInfo>> {
    let (nodes, hashes) = match selection {
        Selection::Name(name) => {
            let key = keys.lock(&name);
            (vec![router.connection_for(&key)?], vec![key])
        }
        Selection::Pattern(pattern) => {
            let glob = escape_glob(&keys.lock(&pattern));
            let hashes = router.scan_hashes(&glob).await?;
            (router.nodes(), Vec::from_iter(hashes))
        }
    };
    let channels = try_join_all(nodes.iter().map(|node| list_channels(router, node))).await;
    let channels = channels.map_err(|error| router.on_error(error))?;
    // A set, because a waiter on a cluster has both a plain and a sharded subscription.
    let channels: BTreeSet<_> = channels.into_iter().flatten().collect();

    let mut locks = Vec::new();
    for batch in hashes.chunks(READS_PER_BATCH) {
        let reads = batch.iter().map(|key| read_lock(router, keys, key, &channels));
        locks.extend(try_join_all(reads).await?.into_iter().flatten());
    }
    Ok(locks)
}

/// Reads one lock without looking for its waiters.
pub async fn inspect_holders(router: &Router, keys: &Keys, name: &str) -> Result<Vec<LockInfo>> {
    let lock = read_lock(router, keys, &keys.lock(name), &BTreeSet::new()).await?;
    Ok(Vec::from_iter(lock))
}

async fn list_channels(router: &Router, node: &Connection) -> Result<Vec<String>> {
    let mut channels = node.send(&["PUBSUB", "CHANNELS", "redisson_*"]).await?;
    if let Router::Cluster(_) = router {
        match node.send(&["PUBSUB", "SHARDCHANNELS", "redisson_*"]).await {
            // Servers before Redis 7 have no shard channels.
            Err(BackendError::Permanent(_)) => {}
            sharded => channels.extend(sharded?),
        }
    }
    Ok(channels)
}

/// Returns `None` if the key is not a lock.
async fn read_lock(
    router: &Router,
    keys: &Keys,
    key: &str,
    channels: &BTreeSet<String>,
) -> Result<Option<LockInfo>> {
    let Some(holders) = read_holders(router, key).await? else {
        return Ok(None);
    };
    let mut waiters: Vec<_> = channels
        .iter()
        .filter_map(|channel| parse_waiter(key, channel))
        .filter(|waiter| holders.iter().all(|holder| holder.ticket != waiter.ticket))
        .collect();
    // A fair waiter subscribes before it joins the queue, and until then others can overtake it.
    let is_fair = |waiter: &TicketInfo| TicketId::parse(&waiter.ticket).is_fair();
    if waiters.iter().any(is_fair) {
        let queued = read_queued_tickets(router, key).await?;
        waiters.retain(|waiter| !is_fair(waiter) || queued.contains(&waiter.ticket));
    }
    sort_by_key(&mut waiters, |waiter| waiter.since);
    Ok(Some(LockInfo {
        name: keys.lock_name(key),
        permits: 1,
        is_paused: false,
        holders,
        waiters,
    }))
}

async fn read_queued_tickets(router: &Router, key: &str) -> Result<BTreeSet<String>> {
    let queue = queue_key(key);
    let ids = match router.read(&queue, &["LRANGE", &queue, "0", "-1"]).await {
        Err(error) if *error.cause() == Cause::ForeignData => Vec::new(),
        ids => ids?,
    };
    let waiters = ids.iter().filter_map(|id| parse_id(id, LockClass::Mutex));
    Ok(waiters.map(|waiter| waiter.ticket).collect())
}

/// Returns `None` if the key is not a lock.
pub async fn read_holders(router: &Router, key: &str) -> Result<Option<Vec<TicketInfo>>> {
    // Not HGETALL, because the key may be a large application hash.
    let hscan = ["HSCAN", key, "0", "COUNT", "1000"];
    let pttl = ["PTTL", key];
    match tokio::try_join!(router.read(key, &hscan), router.read(key, &pttl)) {
        Ok((page, ttl)) => Ok(parse_holders(&page, &ttl.concat())),
        Err(error) if *error.cause() == Cause::ForeignData => Ok(None),
        Err(error) => Err(error),
    }
}

/// Parses the replies to `HSCAN` (a cursor, then fields and values) and `PTTL`.
fn parse_holders(page: &[String], ttl: &str) -> Option<Vec<TicketInfo>> {
    let left = Some(Duration::from_millis(ttl.parse().ok()?));
    let fields = page.iter().skip(1).step_by(2);
    let class = if fields.clone().any(|field| field == "mode") {
        LockClass::ReadWrite
    } else {
        LockClass::Mutex
    };
    let mut holders = Vec::new();
    let values = page.iter().skip(2).step_by(2);
    for (id, value) in fields.zip(values).filter(|(field, _)| *field != "mode") {
        value.parse::<i64>().ok()?;
        holders.push(TicketInfo {
            left,
            ..parse_id(id, class)?
        });
    }
    (!holders.is_empty()).then_some(holders)
}

fn parse_waiter(key: &str, channel: &str) -> Option<TicketInfo> {
    [LockClass::Mutex, LockClass::ReadWrite].into_iter().find_map(|class| {
        let suffix = channel.strip_prefix(&class.release_channel(key))?;
        parse_id(suffix.strip_prefix(':')?, class)
    })
}

/// Parses `[<owner> ]<ticket>` from lockwright or `<uuid>:<thread>` from Redisson. A writer's ID
/// ends in `:write`.
fn parse_id(id: &str, class: LockClass) -> Option<TicketInfo> {
    let (owner, ticket) = id.rsplit_once(' ').unwrap_or(("", id));
    let is_reader = class == LockClass::ReadWrite && !ticket.ends_with(":write");
    let ticket = ticket.strip_suffix(":write").unwrap_or(ticket);
    let parsed = TicketId::parse(ticket);
    // A UUID and a client ID both end in at least 12 hex digits.
    let is_valid = parsed.is_numbered() && parsed.client.random_digits()?.len() >= 12;
    let permits = if is_reader { 1 } else { ALL_PERMITS };
    is_valid.then(|| TicketInfo::new(ticket, owner, permits, ALL_PERMITS))
}
