//! Key names. They are part of the stored format, and must not change.
//!
//! | Key | Meaning |
//! |---|---|
//! | `<name>/write/<id>`, `<name>/read/<id>` | A ticket, or a node of Go's `recipes.RWMutex` |
//! | `<name>/permits/<id>` | A ticket for a semaphore |
//! | `<name>/<id>` | A node of Go's `concurrency.Mutex` |
//! | `<name>:fenced` | A fenced value |
//! | `<id>:gone` | A tombstone |
//! | `<id>:until` | The end of a kept hold |
//!
//! The tickets and Go nodes of one name form one queue, and all other keys below `<name>/` are
//! ignored. With a namespace, every key starts with `<namespace>/`.

use std::collections::HashMap;
use std::time::Duration;

use uuid::Uuid;
use uuid::fmt::Simple;

use super::proto::{KeyRange, KeyValue};
use crate::backend::ephemeral::{Node, TicketData, ValueNode};
use crate::protocol::{Kind, Request, Selection};

/// Go's `RWMutex` names a key after the Unix time in nanoseconds.
const GO_TIMESTAMP_DIGITS: usize = 19;

/// The names within one namespace.
#[derive(Clone)]
pub struct Keys {
    prefix: String,
}

impl Keys {
    pub fn new(namespace: &str) -> Self {
        let prefix = match namespace {
            "" => String::new(),
            namespace => format!("{namespace}/"),
        };
        Self { prefix }
    }

    pub fn new_node(&self, request: &Request) -> String {
        let kind = match request.kind {
            Kind::Exclusive | Kind::Fair | Kind::Write => "write",
            Kind::Read => "read",
            Kind::Semaphore { .. } => "permits",
        };
        // The high bit keeps the key out of `go_rw_mutex_nodes`.
        let id = Uuid::from_u128(Uuid::new_v4().as_u128() | 1 << 127).simple();
        format!("{}{}/{kind}/{id}", self.prefix, request.lock)
    }

    pub fn fenced_value(&self, name: &str, node: ValueNode) -> String {
        match node {
            ValueNode::Value => format!("{}{name}:fenced", self.prefix),
            ValueNode::Floor => format!("{}{name}:fenced-floor", self.prefix),
        }
    }

    /// The inverse of [`Keys::fenced_value`].
    pub fn fenced_name(&self, key: &[u8]) -> Option<String> {
        let name = str::from_utf8(key).ok()?.strip_prefix(&self.prefix)?;
        name.strip_suffix(":fenced").map(str::to_owned)
    }

    /// Returns the key that prevents a node's creation. It is below no lock's name.
    pub fn tombstone(&self, path: &str) -> String {
        format!("{}{}:gone", self.prefix, node_id(path))
    }

    /// Returns the key that records when a kept hold ends.
    pub fn deadline(&self, path: &str) -> String {
        format!("{}{}:until", self.prefix, node_id(path))
    }

    /// Returns a key that is only read, for the header of the response.
    pub fn header_key(&self) -> String {
        format!("{}lockwright:probe", self.prefix)
    }

    /// Returns the range of all keys below a lock's name.
    pub fn queue(&self, lock: &str) -> KeyRange {
        KeyRange {
            key: format!("{}{lock}/", self.prefix).into(),
            // `0` is the character after `/`.
            range_end: format!("{}{lock}0", self.prefix).into(),
        }
    }

    /// Returns ranges that include the nodes of Go's `RWMutex` until the year 2065.
    pub fn go_rw_mutex_nodes(&self, lock: &str) -> [KeyRange; 2] {
        ["read", "write"].map(|kind| KeyRange {
            key: format!("{}{lock}/{kind}/1", self.prefix).into(),
            range_end: format!("{}{lock}/{kind}/3", self.prefix).into(),
        })
    }

    /// Returns a range that includes the keys of the selected locks.
    pub fn matching(&self, selection: &Selection) -> KeyRange {
        if let Selection::Name(name) = selection {
            return self.queue(name);
        }
        let start = format!("{}{}", self.prefix, selection.prefix()).into_bytes();
        KeyRange {
            // UTF-8 never contains 0xFF.
            range_end: [&start[..], &[0xFF]].concat(),
            // etcd rejects an empty key.
            key: if start.is_empty() { vec![0] } else { start },
        }
    }

    /// Returns the keys that are lock nodes, in creation order.
    pub fn parse_nodes(
        &self,
        mut kvs: Vec<KeyValue>,
        lease_ttls: &HashMap<i64, Duration>,
    ) -> Vec<Node> {
        kvs.sort_by_key(|kv| kv.create_revision);
        kvs.into_iter().filter_map(|kv| self.parse_node(kv, lease_ttls)).collect()
    }

    fn parse_node(&self, kv: KeyValue, lease_ttls: &HashMap<i64, Duration>) -> Option<Node> {
        // A key without a lease is application data.
        let lease = kv.lease_id()?;
        let path = String::from_utf8(kv.key).ok()?;
        let value = String::from_utf8(kv.value).ok()?;
        let (parent, id) = path.strip_prefix(&self.prefix)?.rsplit_once('/')?;
        let is_go_mutex = value.is_empty() && i64::from_str_radix(id, 16) == Ok(lease);
        let is_go_rw_mutex = value.is_empty() && is_go_rw_mutex(&path);
        let is_ticket = id.len() == Simple::LENGTH && Uuid::try_parse(id).is_ok();
        let (lock, data) = match parent.rsplit_once('/') {
            _ if is_go_mutex => (parent, TicketData::foreign(id, Kind::Exclusive)),
            Some((lock, "read")) if is_go_rw_mutex => (lock, TicketData::foreign(id, Kind::Read)),
            Some((lock, "write")) if is_go_rw_mutex => (lock, TicketData::foreign(id, Kind::Write)),
            Some((lock, "read" | "write" | "permits")) if is_ticket => {
                (lock, TicketData::decode(&value)?)
            }
            _ => return None,
        };
        Some(Node {
            lock: lock.to_owned(),
            data,
            lease_id: Some(lease),
            time_to_live: lease_ttls.get(&lease).copied(),
            path,
        })
    }
}

/// Returns whether a key could be a lock node, without looking at its value.
pub fn may_be_node(kv: &KeyValue) -> bool {
    let mut id = kv.key.iter().rev().take_while(|byte| **byte != b'/');
    kv.lease_id().is_some() && id.all(|byte| byte.is_ascii_hexdigit() || *byte == b'-')
}

/// Returns whether a node is named like those of Go's `RWMutex`.
pub fn is_go_rw_mutex(path: &str) -> bool {
    let id = node_id(path);
    id.len() == GO_TIMESTAMP_DIGITS && id.parse::<u64>().is_ok()
}

fn node_id(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_are_outside_the_ranges_of_go_nodes() {
        let keys = Keys::new("locks");
        let [_, writers] = keys.go_rw_mutex_nodes("a");
        let writers = writers.key..writers.range_end;
        assert!(writers.contains(&b"locks/a/write/1700000000000000000".to_vec()));
        for _ in 0..1000 {
            let path = keys.new_node(&Request::for_ticket("a", "b:1"));
            assert!(!writers.contains(&path.clone().into_bytes()), "{path}");
        }
    }
}
