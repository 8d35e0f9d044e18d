//! Groups the locks of cache entries, which would otherwise swamp a listing.

use std::collections::BTreeMap;

use lockwright::cli_support::{GENERATION_PREFIX, VOLUME_PREFIX, cache_name};
use lockwright::{LockInfo, TicketInfo};
use serde::Serialize;

use crate::analysis::Report;
use crate::holders;

/// On some backends, an entry's ticket does not name its cache. This many idle read locks with one
/// prefix are grouped anyway.
const MIN_UNMARKED_GROUP: usize = 100;

/// The locks that nothing but one cache is using. The field names are JSON keys.
#[derive(Serialize)]
pub struct Group<'a> {
    pub name: &'a str,
    /// What lists these locks: `<name>:*`, or the name alone for a `Cached`.
    pub pattern: String,
    /// False if the locks only look like cache entries.
    pub is_cache: bool,
    pub keys: usize,
    /// The number of entries by client ID.
    pub clients: BTreeMap<&'a str, usize>,
}

pub struct Grouped<'a> {
    pub groups: Vec<Group<'a>>,
    /// Everything else, except for the locks that healthy caches hold for their own use.
    pub locks: Vec<&'a Report>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey<'a> {
    name: &'a str,
    is_cache: bool,
    is_keyed: bool,
}

/// Returns the cache whose entry `holder` guards.
pub fn cache_of<'a>(lock: &'a LockInfo, holder: &TicketInfo) -> Option<&'a str> {
    cache_name(&lock.name, &holder.ticket).filter(|_| !lock.name.starts_with(GENERATION_PREFIX))
}

pub fn group(reports: &[Report]) -> Grouped<'_> {
    let mut members = BTreeMap::<_, Vec<&LockInfo>>::new();
    for report in reports {
        if let Some(key) = group_key(report) {
            members.entry(key).or_default().push(&report.lock);
        }
    }
    members.retain(|key, locks| key.is_cache || locks.len() >= MIN_UNMARKED_GROUP);

    let is_grouped = |report| group_key(report).is_some_and(|key| members.contains_key(&key));
    // A listing of nothing but internal locks shows them, so that it is not empty.
    let hides_internal = !reports.iter().all(is_internal);
    let is_hidden = |report| hides_internal && is_internal(report) && is_idle(report);
    let is_listed = |&report: &_| !is_grouped(report) && !is_hidden(report);
    Grouped {
        locks: reports.iter().filter(is_listed).collect(),
        groups: members.iter().map(|(key, locks)| summarize(*key, locks)).collect(),
    }
}

pub fn is_internal(report: &Report) -> bool {
    [VOLUME_PREFIX, GENERATION_PREFIX]
        .iter()
        .any(|prefix| report.lock.name.starts_with(prefix))
}

fn is_idle(report: &Report) -> bool {
    report.status.is_none() && report.lock.waiters.is_empty() && !report.lock.is_paused
}

fn group_key(report: &Report) -> Option<GroupKey<'_>> {
    let lock = &report.lock;
    let is_plain_read = |it: &TicketInfo| it.is_read && it.label.is_none() && !holders::is_kept(it);
    if is_internal(report) || !is_idle(report) || !lock.holders.iter().all(is_plain_read) {
        return None;
    }
    let is_cache = lock.holders.iter().all(|it| cache_of(lock, it).is_some());
    let name = match &report.cache {
        Some(cache) => cache,
        None => lock.name.split_once(':')?.0,
    };
    Some(GroupKey {
        name,
        is_cache,
        is_keyed: name != lock.name,
    })
}

fn summarize<'a>(key: GroupKey<'a>, locks: &[&'a LockInfo]) -> Group<'a> {
    let mut clients = BTreeMap::new();
    for holder in locks.iter().flat_map(|lock| &lock.holders) {
        *clients.entry(holder.client.as_str()).or_default() += 1;
    }
    Group {
        name: key.name,
        pattern: key.name.to_owned() + if key.is_keyed { ":*" } else { "" },
        is_cache: key.is_cache,
        keys: locks.len(),
        clients,
    }
}
