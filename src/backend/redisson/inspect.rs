//! Lists Redisson locks.
//!
//! Their keys have no common prefix, so a lock is recognized by its shape: a hash with a TTL whose
//! fields are holder IDs. Waiters are found through their private channels.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;

use super::keys::{Keys, LockClass};
use crate::backend::redis::connection::Connection;
use crate::backend::redis::error::is_foreign_data;
use crate::backend::redis::keys::escape_glob;
use crate::protocol::{ALL_PERMITS, LockInfo, Result, TicketInfo, codec};

pub async fn inspect(connection: &Connection, keys: &Keys, pattern: &str) -> Result<Vec<LockInfo>> {
    let channels = connection
        .send(&["PUBSUB", "CHANNELS", "redisson_*"])
        .await?;
    let key = keys.lock(pattern);
    if !pattern.contains('*') {
        let lock = read_lock(connection, keys, &key, &channels).await?;
        return Ok(lock.into_iter().collect());
    }

    let glob = escape_glob(&key);
    // Keyed by name, because SCAN can return a key more than once.
    let mut locks = BTreeMap::new();
    let mut cursor = "0".to_owned();
    loop {
        let scan = [
            "SCAN", &cursor, "MATCH", &glob, "COUNT", "1000", "TYPE", "hash",
        ];
        let page = connection.send(&scan).await?;
        let (next, hashes) = page
            .split_first()
            .ok_or_else(|| codec::unexpected_reply(""))?;
        let reads = hashes
            .iter()
            .map(|key| read_lock(connection, keys, key, &channels));
        for lock in try_join_all(reads).await?.into_iter().flatten() {
            locks.insert(lock.name.clone(), lock);
        }
        if next == "0" {
            return Ok(locks.into_values().collect());
        }
        cursor.clone_from(next);
    }
}

/// Returns `None` if the key is not a lock.
async fn read_lock(
    connection: &Connection,
    keys: &Keys,
    key: &str,
    channels: &[String],
) -> Result<Option<LockInfo>> {
    // Not HGETALL, because the key may be a large application hash.
    let hscan = ["HSCAN", key, "0", "COUNT", "1000"];
    let pttl = ["PTTL", key];
    let (page, ttl) = match tokio::try_join!(connection.send(&hscan), connection.send(&pttl)) {
        Err(error) if is_foreign_data(&error) => return Ok(None),
        result => result?,
    };
    let Some(holders) = parse_holders(&page, &ttl.concat()) else {
        return Ok(None);
    };

    let mut waiters: Vec<_> = channels
        .iter()
        .filter_map(|channel| parse_waiter(key, channel))
        .filter(|waiter| holders.iter().all(|holder| holder.ticket != waiter.ticket))
        .collect();
    waiters.sort_by_key(|waiter| waiter.since);
    Ok(Some(LockInfo {
        name: keys.lock_name(key),
        permits: 1,
        is_paused: false,
        holders,
        waiters,
    }))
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
    [LockClass::Mutex, LockClass::ReadWrite]
        .into_iter()
        .find_map(|class| {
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
    let (client, sequence) = ticket.rsplit_once(':')?;
    // A UUID and a client ID both end in at least 12 hex digits.
    let (_, random) = client.trim_end_matches("/kept").rsplit_once('-')?;
    let is_valid = random.len() >= 12
        && random.bytes().all(|byte| byte.is_ascii_hexdigit())
        && sequence.starts_with(|c: char| c.is_ascii_digit());
    let permits = if is_reader { 1 } else { ALL_PERMITS };
    is_valid.then(|| TicketInfo::new(ticket, owner, permits, ALL_PERMITS))
}
