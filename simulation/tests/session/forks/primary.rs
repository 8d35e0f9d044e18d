//! A server with a replication stream, from which a replica can fork.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use simulation::LOCK_SCRIPT;
use simulation::database::Entry;
use tokio::time::Instant;

use crate::node::Node;

pub struct Primary {
    pub id: usize,
    pub node: Arc<Node>,
    stream: Mutex<Stream>,
}

#[derive(Default)]
struct Stream {
    offset: i64,
    /// The data at that offset.
    keys: BTreeMap<String, Entry>,
    fork: Option<Fork>,
}

#[derive(Clone, Copy)]
struct Fork {
    parent: usize,
    offset: i64,
    at: Instant,
}

impl Primary {
    pub fn new(id: usize) -> Arc<Self> {
        let node = Node::new(LOCK_SCRIPT);
        node.heal();
        let stream = Mutex::default();
        Arc::new(Self { id, node, stream })
    }

    /// All changes since the last call count as one byte, so that an error of one byte matters.
    fn offset(&self) -> i64 {
        let (mut stream, server) = (self.stream.lock().unwrap(), self.node.server());
        if stream.keys != server.db.keys {
            stream.keys = server.db.keys.clone();
            stream.offset += 1;
        }
        stream.offset
    }

    /// Adds a byte that changes nothing, as a primary does every ten seconds while it has a replica.
    pub fn ping_replicas(&self) {
        self.stream.lock().unwrap().offset += 1;
    }

    /// Takes the data that `parent` has now, and none of its later changes.
    pub fn fork_from(&self, parent: &Self) {
        let (offset, keys) = (parent.offset(), parent.node.server().db.keys.clone());
        self.node.server().db.keys = keys.clone();
        let parent = parent.id;
        let fork = Some(Fork {
            parent,
            offset,
            at: Instant::now(),
        });
        *self.stream.lock().unwrap() = Stream { offset, keys, fork };
    }

    pub fn forked_at(&self) -> Option<Instant> {
        Some(self.stream.lock().unwrap().fork?.at)
    }

    /// Returns its reply to `INFO replication`.
    pub fn info(&self) -> String {
        let (id, offset) = (self.id, self.offset());
        let (parent, second_offset) = match self.stream.lock().unwrap().fork {
            Some(fork) => (format!("s{}", fork.parent), fork.offset + 1),
            None => ("0".repeat(40), -1),
        };
        format!(
            "role:master\nmaster_replid:s{id}\nmaster_replid2:{parent}\nmaster_repl_offset:{offset}\n\
             second_repl_offset:{second_offset}\nrepl_backlog_active:1\n"
        )
    }
}
