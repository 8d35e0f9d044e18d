//! Redis Cluster: a connection to each primary, and the slot map that routes keys to them.
//!
//! A redirect or a timeout triggers a refresh of the slot map, and is returned as a transient error,
//! so that the engine retries. Only [`Route::FollowFirstKey`] and [`Cluster::read`] follow `ASK`.
//!
//! [`sharded`] has the subscriptions that keep the messages of contended locks within their shard.
//! [`peers`] lets the other primaries confirm one.

mod peers;
pub mod sharded;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};

use self::peers::OtherPrimaries;
use super::config::ServerConfig;
use super::connection::{Connection, ConnectionEvent, Listener, not_connected};
use super::error::SLOT_NOT_SERVED;
use super::keys::{Assignment, hash_slot};
use super::scripts::{Route, ScriptCall};
use crate::protocol::{BackendError, Cause, LostWrites, Result, Strings};
use crate::runtime::try_join_all;
use crate::runtime::{self, sort_by_key};
use crate::sync::MutexExt;
use crate::url::{Address, HostPort};

const LAST_SLOT: u16 = 16383;
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
/// Limits the refresh rate while a slot migrates and every request to it fails.
const MAX_REFRESH_DELAY_MILLIS: u64 = 200;
/// Each read that follows `ASK` opens a connection.
const MAX_REDIRECTED_READS: usize = 8;

type Nodes = BTreeMap<Address, Arc<Connection>>;
/// The primary of each slot range, keyed by the range's last slot.
type SlotRanges = BTreeMap<u16, Address>;

pub struct Cluster {
    config: Box<ServerConfig>,
    map: Arc<Mutex<SlotMap>>,
    refresh_requested: Arc<Notify>,
    redirected_reads: Semaphore,
}

struct SlotMap {
    /// The primaries. Also includes the seed nodes while refreshes fail.
    nodes: Nodes,
    ranges: SlotRanges,
    /// The slots that have no primary. A request for one would make fred close its connection.
    unassigned: Vec<RangeInclusive<u16>>,
    /// Returned for requests that cannot be routed.
    last_error: BackendError,
}

impl Cluster {
    /// Starts discovering the cluster from `seeds` in the background.
    pub fn open(
        seeds: Vec<Address>,
        mut config: ServerConfig,
        channel: String,
        listener: Listener,
    ) -> Self {
        let map = Arc::new(Mutex::new(SlotMap {
            nodes: Nodes::new(),
            ranges: SlotRanges::new(),
            unassigned: Vec::new(),
            last_error: not_connected(),
        }));
        let refresh_requested = Arc::new(Notify::new());
        config.peers = Some(Arc::new(OtherPrimaries {
            map: Arc::downgrade(&map),
            refresh_requested: refresh_requested.clone(),
        }));
        let refresher = Refresher {
            seeds,
            config: config.clone(),
            channel,
            listener,
            map: map.clone(),
        };
        if let Some(exit) = &config.exit {
            let nodes = refresher.nodes_at(exit.slots.values().collect(), &Nodes::new());
            let mut map = map.lock_unpoisoned();
            (map.nodes, map.ranges) = (nodes, (*exit.slots).clone());
        }
        let refresh = refresher.run(refresh_requested.clone());
        runtime::spawn(config.close_signal.until_closed(refresh));
        Self {
            config: Box::new(config),
            map,
            refresh_requested,
            redirected_reads: Semaphore::new(MAX_REDIRECTED_READS),
        }
    }

    pub fn slot_ranges(&self) -> SlotRanges {
        self.map.lock_unpoisoned().ranges.clone()
    }

    pub fn nodes(&self) -> Vec<Arc<Connection>> {
        self.map.lock_unpoisoned().nodes.values().cloned().collect()
    }

    /// Returns whether the primary for `key` is known and accepts requests. If not, this requests a
    /// refresh, because the caller may send no request whose failure would.
    pub fn accepts_requests_else_refresh(&self, key: &str) -> bool {
        let node = self.map.lock_unpoisoned().connection_for(key);
        let accepts = node.is_ok_and(|node| node.accepts_requests());
        if !accepts {
            self.refresh_requested.notify_one();
        }
        accepts
    }

    pub fn request_refresh(&self) {
        self.refresh_requested.notify_one();
    }

    pub fn has_same_primary(&self, key: &str, other: &str) -> bool {
        let map = self.map.lock_unpoisoned();
        map.primary_for(key) == map.primary_for(other)
    }

    pub fn connection_for(&self, key: &str) -> Result<Arc<Connection>> {
        self.config.close_signal.ensure_open()?;
        let node = self.map.lock_unpoisoned().connection_for(key);
        node.map_err(|error| self.on_error(error))
    }

    /// Like [`connection_for`](Self::connection_for), for a command that names `key`.
    ///
    /// fred does not say which request a node has refused, so none is sent until the map is fresh.
    /// Otherwise a retry could close each new socket before the query for the map is answered.
    fn node_for_request(&self, key: &str) -> Result<Arc<Connection>> {
        let node = self.connection_for(key)?;
        if node.has_refused_slot() {
            let refusal = BackendError::transient(SLOT_NOT_SERVED).at(node.address());
            return Err(self.on_error(refusal));
        }
        Ok(node)
    }

    /// Sends a command that reads only `key`, to the node that has the key.
    pub async fn read(&self, key: &str, command: &[&str]) -> Result<Vec<String>> {
        let source = self.node_for_request(key)?;
        let result = match source.send(command).await {
            Err(error) => {
                let _permit = self.redirected_reads.acquire().await;
                async { self.follow_ask(&source, error).await?.send(command).await }.await
            }
            reply => reply,
        };
        result.map_err(|error| self.on_error(error))
    }

    /// Runs a script on the primary for its keys, which must all be in the same slot.
    pub async fn eval(&self, call: &mut ScriptCall) -> Result<Strings> {
        let node = self.node_for_request(call.first_key())?;
        let mut result = node.eval(call).await;
        if call.route == Route::FollowFirstKey
            && let Err(error) = &result
            && matches!(error.cause(), Cause::SlotMigrating(_))
        {
            result = self.eval_migrating(&node, call).boxed().await;
        }
        result.map_err(|error| self.on_error(error))
    }

    /// During a migration, a node accepts a call only if it has all its keys. A lock without waiters
    /// has no queue on either node, so this leaves the queue out.
    async fn eval_migrating(&self, source: &Connection, call: &ScriptCall) -> Result<Strings> {
        let call = &mut call.without_other_keys();
        match source.eval(call).await {
            Err(error) => self.follow_ask(source, error).await?.eval(call).await,
            reply => reply,
        }
    }

    /// Returns a connection on which to repeat one command after `ASK`. Returns any other error.
    async fn follow_ask(&self, source: &Connection, redirect: BackendError) -> Result<Connection> {
        let Some(address) = ask_target(source.address(), &redirect) else {
            return Err(redirect);
        };
        // ASKING applies to the next command, so the connection cannot be shared.
        let target = Connection::auxiliary(self.config.with_address(address));
        match target.send(&["ASKING"]).await {
            Ok(_) => Ok(target),
            // The ACL need not allow ASKING. The caller then waits for the migration to finish.
            Err(BackendError::Permanent(_)) => Err(redirect),
            // `inspect` omits a lock whose redirect cannot be followed, so returning the redirect
            // here would make a held lock look free whenever the target is unreachable.
            Err(error) => Err(error),
        }
    }

    /// Returns the matching hashes of all primaries.
    pub async fn scan_hashes(&self, glob: &str) -> Result<BTreeSet<String>> {
        self.config.close_signal.ensure_open()?;
        let nodes = self.nodes();
        if nodes.is_empty() {
            return Err(not_connected());
        }
        let scans = try_join_all(nodes.iter().map(|node| node.scan_hashes(glob))).await;
        let keys = scans.map_err(|error| self.on_error(error))?;
        Ok(keys.into_iter().flatten().collect())
    }

    /// If a stale slot map could explain `error`, requests a refresh and makes the error transient.
    pub fn on_error(&self, error: BackendError) -> BackendError {
        if *error.cause() == Cause::OutOfMemory {
            self.config.full_server_log.refused(&error);
        }
        let is_redirect = matches!(error.cause(), Cause::SlotMoved | Cause::SlotMigrating(_));
        if matches!(error, BackendError::Permanent(_)) && !is_redirect {
            return error;
        }
        self.refresh_requested.notify_one();
        error.into_transient()
    }
}

impl SlotMap {
    /// Returns the primary for a key, or for a message that contains the key. An unassigned slot
    /// maps to an arbitrary node.
    fn primary_for(&self, key: &str) -> Option<&Address> {
        self.primary_for_slot(hash_slot(key))
    }

    fn primary_for_slot(&self, slot: u16) -> Option<&Address> {
        let mut ranges = self.ranges.range(slot..).chain(&self.ranges);
        ranges.next().map(|(_, primary)| primary)
    }

    /// Returns a primary that has slots of `former` now, or any primary if `former` had none.
    fn successor_of(&self, former: &Address, former_ranges: &SlotRanges) -> Option<&Address> {
        let range = former_ranges.iter().find(|(_, primary)| *primary == former);
        self.primary_for_slot(range.map_or(0, |(slot, _)| *slot))
    }

    /// The client never reconnects to a former primary, so its outage ends with the connection to
    /// the node that has its slots now. Requests that wait for a reconnect are retried there. Otherwise
    /// the head of a fair queue could miss its grace period, although its client has returned.
    fn retire_nodes(&self, former_nodes: &Nodes, former_ranges: &SlotRanges) {
        for (address, node) in former_nodes {
            if self.nodes.get(address).is_some_and(|current| Arc::ptr_eq(current, node)) {
                continue;
            }
            let successor = self.successor_of(address, former_ranges);
            if let Some(successor) = successor.and_then(|it| self.nodes.get(it)) {
                node.pass_outage_to(successor);
            }
            node.stop_reconnecting();
        }
    }

    fn connection_for(&self, key: &str) -> Result<Arc<Connection>> {
        let slot = hash_slot(key);
        if self.unassigned.iter().any(|slots| slots.contains(&slot)) {
            return Err(BackendError::transient(format!(
                "{SLOT_NOT_SERVED}: {slot} (see `redis-cli --cluster check`)"
            )));
        }
        self.primary_for_slot(slot)
            .and_then(|primary| self.nodes.get(primary).cloned())
            .ok_or_else(|| self.last_error.clone())
    }
}

/// The background task that keeps the slot map and the connections up to date.
struct Refresher {
    seeds: Vec<Address>,
    config: ServerConfig,
    channel: String,
    listener: Listener,
    map: Arc<Mutex<SlotMap>>,
}

impl Refresher {
    async fn run(self, refresh_requested: Arc<Notify>) {
        loop {
            let had_nodes = !self.map.lock_unpoisoned().nodes.is_empty();
            self.refresh().await;
            // Without nodes, a refresh only connects to the seeds. Query them right away.
            if had_nodes {
                let delay = fastrand::u64(..MAX_REFRESH_DELAY_MILLIS);
                sleep(Duration::from_millis(delay)).await;
                let _ = timeout(REFRESH_INTERVAL, refresh_requested.notified()).await;
            }
        }
    }

    /// Fetches the slot map, connects to new primaries and disconnects from former ones.
    async fn refresh(&self) {
        let current = self.map.lock_unpoisoned().nodes.clone();
        let fetched = fetch_slot_ranges(&current).await;
        let mut map = self.map.lock_unpoisoned();
        let assignments = match fetched {
            Ok(assignments) => assignments,
            Err(error) => {
                // The seeds are a last resort, because they may belong to another cluster by now.
                map.nodes = self.nodes_at(current.keys().chain(&self.seeds).collect(), &current);
                map.last_error = error;
                return;
            }
        };
        map.unassigned = unassigned_slots(&assignments);
        if let Some(epochs) = &self.config.epochs {
            epochs.slots.send_replace(assignments.clone());
        }
        let ranges = assignments.into_iter().map(|it| (*it.slots.end(), it.primary));
        let former_ranges = std::mem::replace(&mut map.ranges, ranges.collect());
        let mut known = current.clone();
        known.extend(self.follow_failovers(&map, &former_ranges));
        map.nodes = self.nodes_at(map.ranges.values().collect(), &known);
        map.nodes.values().for_each(|node| node.forget_refused_slot());
        map.retire_nodes(&current, &former_ranges);
    }

    /// Connects to each node that has replaced a primary. `map` has new ranges, but the former nodes.
    fn follow_failovers(&self, map: &SlotMap, former_ranges: &SlotRanges) -> Nodes {
        let has_slots = |ranges: &SlotRanges, node| ranges.values().any(|it| it == node);
        let mut successors = Nodes::new();
        for (address, former) in &map.nodes {
            if has_slots(&map.ranges, address) || !has_slots(former_ranges, address) {
                continue;
            }
            match map.successor_of(address, former_ranges) {
                Some(next) if !has_slots(former_ranges, next) && !successors.contains_key(next) => {
                    let config = self.config.with_address(next.clone());
                    let listener = self.deduplicating_listener(next.clone());
                    let successor = former.open_successor(config, self.channel.clone(), listener);
                    successors.insert(next.clone(), Arc::new(successor));
                }
                // Another shard has the slots, and its offsets say nothing about this one's writes.
                _ => (self.listener)(ConnectionEvent::PrimaryChanged(LostWrites::Unknown)),
            }
        }
        successors
    }

    /// Returns one connection per distinct address. Opens those that `current` lacks.
    fn nodes_at(&self, addresses: Vec<&Address>, current: &Nodes) -> Nodes {
        let mut nodes = Nodes::new();
        for address in addresses {
            let node = || current.get(address).cloned().unwrap_or_else(|| self.connect(address));
            nodes.entry(address.clone()).or_insert_with(node);
        }
        nodes
    }

    fn connect(&self, address: &Address) -> Arc<Connection> {
        let config = self.config.with_address(address.clone());
        let listener = self.deduplicating_listener(address.clone());
        Arc::new(Connection::open(config, self.channel.clone(), listener))
    }

    /// A cluster sends each message to all nodes. Accept only the copy from the lock's primary,
    /// if the message has a hash tag that identifies it.
    fn deduplicating_listener(&self, node: Address) -> Listener {
        let map = Arc::downgrade(&self.map);
        let listener = self.listener.clone();
        Arc::new(move |event| {
            if let ConnectionEvent::Message(message) = &event
                && message.payload.contains('{')
                && let Some(map) = map.upgrade()
                && let Some(primary) = map.lock_unpoisoned().primary_for(&message.payload)
                && *primary != node
            {
                return;
            }
            listener(event);
        })
    }
}

/// Returns the node to which `source` has redirected a command with `ASK`.
fn ask_target(source: &Address, error: &BackendError) -> Option<Address> {
    let (Address::Tcp(source), Cause::SlotMigrating(Some(target))) = (source, error.cause()) else {
        return None;
    };
    Some(Address::Tcp(HostPort {
        host: target.host.as_ref().unwrap_or(&source.host).clone(),
        port: target.port,
    }))
}

/// Queries the nodes until one returns a slot map.
async fn fetch_slot_ranges(nodes: &Nodes) -> Result<Vec<Assignment>> {
    let mut nodes: Vec<_> = nodes.iter().collect();
    // In random order, because a partitioned node keeps returning a stale map.
    fastrand::shuffle(&mut nodes);
    sort_by_key(&mut nodes, |(_, node)| {
        (!node.is_connected(), node.is_doubted())
    });
    let mut last_error = not_connected();
    for (address, node) in nodes {
        last_error = match node.send(&["CLUSTER", "SLOTS"]).await {
            Ok(reply) if !reply.is_empty() => return Ok(parse_slot_ranges(&reply, address)),
            Ok(_) => {
                BackendError::transient("no slots are assigned; see `redis-cli --cluster check`")
                    .at(address)
            }
            Err(error) => error,
        };
    }
    Err(last_error)
}

/// Parses a flattened `CLUSTER SLOTS` reply. Each range starts with its first and last slot and its
/// primary's host and port. No other four consecutive fields have that shape.
fn parse_slot_ranges(reply: &[String], queried: &Address) -> Vec<Assignment> {
    let parse_range = |fields: &[String]| {
        let [first_slot, last_slot, host, port] = fields else {
            return None;
        };
        let host = match queried {
            // An empty host stands for that of the queried node.
            Address::Tcp(queried) if host.is_empty() => &queried.host,
            _ => host,
        };
        let primary = HostPort {
            host: host.clone(),
            port: port.parse().ok()?,
        };
        Some(Assignment {
            slots: first_slot.parse().ok()?..=last_slot.parse().ok()?,
            primary: Address::Tcp(primary),
        })
    };
    reply.windows(4).filter_map(parse_range).collect()
}

fn unassigned_slots(assignments: &[Assignment]) -> Vec<RangeInclusive<u16>> {
    let mut assigned: Vec<_> = assignments.iter().map(|it| &it.slots).collect();
    assigned.sort_unstable_by_key(|slots| slots.start());
    let (mut gaps, mut next) = (Vec::new(), 0);
    for slots in assigned {
        if next < *slots.start() {
            gaps.push(next..=slots.start() - 1);
        }
        next = next.max(slots.end().saturating_add(1));
    }
    gaps.extend((next <= LAST_SLOT).then_some(next..=LAST_SLOT));
    gaps
}
