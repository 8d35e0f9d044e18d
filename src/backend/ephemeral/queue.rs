//! Derives holders, waiters and watches from the order of a lock's nodes. This module does no I/O.

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::{ALL_PERMITS, Kind, LockInfo, Request, TicketInfo};

/// A snapshot of one lock's nodes, oldest first.
#[derive(Clone, Default)]
pub struct Queue {
    pub nodes: Arc<Vec<Node>>,
    /// The service's revision at the time of the read. Fencing tokens are derived from it.
    pub revision: i64,
}

#[derive(Clone)]
pub struct Node {
    pub lock: String,
    pub path: String,
    pub data: TicketData,
    #[cfg_attr(not(feature = "etcd"), allow(dead_code))]
    pub lease_id: Option<i64>,
    pub time_to_live: Option<Duration>,
}

/// What a node records about its ticket: `<ticket> <permits> <limit> <owner>`.
#[derive(Clone)]
pub struct TicketData {
    pub ticket: String,
    pub permits: u32,
    pub limit: u32,
    /// See [`Request::owner_or_ticket`].
    pub owner: String,
}

/// Where a ticket is in a queue.
#[derive(Clone)]
pub struct Placement {
    pub status: Status,
    /// The path of the ticket's own node.
    pub path: String,
    pub watch: WatchTarget,
    pub has_successor: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Status {
    Holding { is_contended: bool },
    Waiting { position: u64 },
}

#[derive(Clone, PartialEq, Eq)]
pub enum WatchTarget {
    Queue,
    Node(String),
}

impl Queue {
    pub fn holders(&self) -> &[Node] {
        &self.nodes[..holder_count(&self.nodes)]
    }

    /// Finds a ticket, and chooses its watch so that each change wakes few clients:
    ///
    /// | Ticket | Watches | To detect |
    /// |---|---|---|
    /// | An uncontended holder | The queue | A waiter, or a forced release |
    /// | A contended holder | Its own node | A forced release |
    /// | A waiter behind a conflicting node | The nearest such node | Its release |
    /// | The first waiter for permits | The queue | Any release |
    /// | A later waiter for permits | The previous waiter | Its grant, signalled by a touch |
    pub fn locate(&self, request: &Request) -> Option<Placement> {
        let nodes = &self.nodes;
        let index = nodes.iter().position(|node| node.data.ticket == *request.ticket)?;
        let holders = holder_count(nodes);
        let (status, watched) = if index < holders {
            let is_contended = holders < nodes.len();
            (
                Status::Holding { is_contended },
                is_contended.then(|| &nodes[index]),
            )
        } else {
            let position = (index - holders) as u64;
            let blocker = nodes[..index].iter().rfind(|node| node.data.conflicts_with(request));
            (
                Status::Waiting { position },
                blocker.or(nodes[holders..index].last()),
            )
        };
        Some(Placement {
            status,
            path: nodes[index].path.clone(),
            has_successor: index + 1 < nodes.len(),
            watch: watched.map_or(WatchTarget::Queue, |node| {
                WatchTarget::Node(node.path.clone())
            }),
        })
    }

    /// Returns the limit in use, if the queue and `request` are semaphores of different sizes.
    pub fn mismatched_limit(&self, request: &Request) -> Option<u32> {
        let limit = self.nodes.first()?.data.limit;
        (limit != request.limit && limit.max(request.limit) < ALL_PERMITS).then_some(limit)
    }
}

impl Placement {
    pub fn is_holding(&self) -> bool {
        matches!(self.status, Status::Holding { .. })
    }
}

impl TicketData {
    pub fn encode(request: &Request) -> String {
        format!(
            "{} {} {} {}",
            request.ticket,
            request.permits,
            request.limit,
            request.owner_or_ticket()
        )
    }

    pub fn decode(text: &str) -> Option<Self> {
        let mut fields = text.splitn(4, ' ');
        Some(Self {
            ticket: fields.next()?.to_owned(),
            permits: fields.next()?.parse().ok()?,
            limit: fields.next()?.parse().ok()?,
            owner: fields.next()?.to_owned(),
        })
        .filter(|data| data.permits <= data.limit && data.limit <= ALL_PERMITS)
    }

    /// Describes a node that another client library created.
    pub fn foreign(id: &str, kind: Kind) -> Self {
        Self {
            ticket: id.to_owned(),
            permits: kind.permits(1),
            limit: kind.limit(),
            owner: id.to_owned(),
        }
    }

    /// Returns whether this ticket alone is enough to block `request`.
    fn conflicts_with(&self, request: &Request) -> bool {
        self.limit != request.limit || self.permits + request.permits > request.limit
    }
}

/// Returns the length of the longest prefix that agrees on the limit and fits within it.
fn holder_count(nodes: &[Node]) -> usize {
    let mut used = 0;
    let fits = |Node { data, .. }: &&Node| {
        used += u64::from(data.permits);
        used <= u64::from(data.limit) && data.limit == nodes[0].data.limit
    };
    nodes.iter().take_while(fits).count()
}

/// Returns whether `nodes` leave enough permits for `request`.
pub fn has_capacity<'a>(nodes: impl IntoIterator<Item = &'a Node>, request: &Request) -> bool {
    let used: u64 = nodes.into_iter().map(|node| u64::from(node.data.permits)).sum();
    used + u64::from(request.permits) <= u64::from(request.limit)
}

pub fn snapshot(name: String, nodes: &[Node]) -> LockInfo {
    let describe = |Node { data, .. }: &Node| {
        TicketInfo::new(&data.ticket, &data.owner, data.permits, data.limit)
    };
    let describe_holder = |node: &Node| TicketInfo {
        left: node.time_to_live,
        ..describe(node)
    };
    let limit = nodes.first().map(|node| node.data.limit);
    let (holders, waiters) = nodes.split_at(holder_count(nodes));
    LockInfo {
        is_paused: false,
        name,
        permits: limit.filter(|limit| *limit != ALL_PERMITS).unwrap_or(1),
        holders: holders.iter().map(describe_holder).collect(),
        waiters: waiters.iter().map(describe).collect(),
    }
}
