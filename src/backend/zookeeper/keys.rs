//! Znode paths. They are part of the stored format, and must not change.
//!
//! A ticket's node is `<lock>/_c_<uuid>-<ticket data>-<marker><sequence number>`. Curator's nodes
//! are the same without the ticket data. Keeping the data in the name lets one listing describe the
//! whole queue.
//!
//! | Marker | Curator recipe |
//! |---|---|
//! | `lock-` | `InterProcessMutex` |
//! | `__READ__`, `__WRIT__` | `InterProcessReadWriteLock` |
//! | `permits-` | None |
//!
//! All nodes of a lock form one queue. Curator waits only for those of its own row.

use percent_encoding::{
    AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode,
};
use uuid::Uuid;
use uuid::fmt::Hyphenated;

use crate::backend::ephemeral::{Node, TicketData, ValueNode};
use crate::protocol::{Kind, Request};

/// The ASCII characters to escape in a path segment.
const RESERVED: &AsciiSet = &CONTROLS.add(b'%').add(b'/');
const SEQUENCE_DIGITS: usize = 10;
const MARKERS: [&str; 4] = ["lock-", "__READ__", "__WRIT__", "permits-"];

/// The paths within one namespace.
#[derive(Clone)]
pub struct Keys {
    /// The parent of all locks, without a trailing slash.
    prefix: String,
}

impl Keys {
    pub fn new(url_path: &[String], namespace: &str) -> Self {
        let prefix = url_path
            .iter()
            .map(String::as_str)
            .chain([namespace])
            .filter(|segment| !segment.is_empty())
            .map(|segment| format!("/{}", escape(segment)))
            .collect();
        Self { prefix }
    }

    pub fn root(&self) -> &str {
        if self.prefix.is_empty() {
            "/"
        } else {
            &self.prefix
        }
    }

    pub fn lock(&self, name: &str) -> String {
        format!("{}/{}", self.prefix, escape(name))
    }

    /// The suffix is not a valid escape sequence, so the path cannot be that of a lock.
    pub fn fenced_value(&self, name: &str, node: ValueNode) -> String {
        let suffix = match node {
            ValueNode::Value => "%value",
            ValueNode::Floor => "%token",
        };
        // With the suffix, `.` and `..` are valid segments and stay unescaped.
        format!(
            "{}/{}{suffix}",
            self.prefix,
            utf8_percent_encode(name, RESERVED)
        )
    }

    /// Returns the path of a new node, to which the server appends the sequence number.
    pub fn new_node(&self, request: &Request) -> String {
        format!(
            "{}/_c_{}-{}-{}",
            self.lock(&request.lock),
            Uuid::new_v4(),
            utf8_percent_encode(&TicketData::encode(request), NON_ALPHANUMERIC),
            marker(request.kind)
        )
    }

    /// Returns the children that are lock nodes, in creation order. Overflowed nodes come last.
    pub fn parse_nodes(&self, lock: &str, names: Vec<String>) -> Vec<Node> {
        let parent = self.lock(lock);
        let mut names: Vec<_> = names.iter().filter_map(|name| NodeName::parse(name)).collect();
        names.sort_by_key(|name| (name.sequence, name.text));
        let to_node = |name: NodeName| Node {
            lock: lock.to_owned(),
            path: format!("{parent}/{}", name.text),
            data: name.data,
            lease_id: None,
            time_to_live: None,
        };
        names.into_iter().map(to_node).collect()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sequence {
    Unique(i32),
    /// Created after every node with a unique number, but in no known order. See `overflow.rs`.
    Overflowed,
}

/// The name of a ticket's node or of a Curator lock node.
struct NodeName<'a> {
    text: &'a str,
    data: TicketData,
    sequence: Sequence,
}

impl<'a> NodeName<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (uuid, rest) = text.strip_prefix("_c_")?.split_at_checked(Hyphenated::LENGTH)?;
        Uuid::try_parse(uuid).ok()?;
        // Try every marker, because the ticket data can end in `lock` or `permits`.
        MARKERS.into_iter().find_map(|candidate| {
            let (data, number) = rest.strip_prefix('-')?.rsplit_once(candidate)?;
            if number.len() < SEQUENCE_DIGITS {
                return None;
            }
            let sequence = match number.parse().ok()? {
                number if (0..i32::MAX).contains(&number) => Sequence::Unique(number),
                _ => Sequence::Overflowed,
            };
            let id = text.strip_suffix(number)?;
            let data = match data {
                "" if candidate == marker(Kind::Read) => TicketData::foreign(id, Kind::Read),
                "" if candidate != "permits-" => TicketData::foreign(id, Kind::Exclusive),
                _ => TicketData::decode(&unescape(data.strip_suffix('-')?))?,
            };
            Some(Self {
                text,
                data,
                sequence,
            })
        })
    }
}

pub fn has_overflowed(path: &str) -> bool {
    let name = path.rsplit('/').next().and_then(NodeName::parse);
    name.is_some_and(|name| name.sequence == Sequence::Overflowed)
}

fn marker(kind: Kind) -> &'static str {
    match kind {
        Kind::Exclusive | Kind::Fair => "lock-",
        Kind::Write => "__WRIT__",
        Kind::Read => "__READ__",
        Kind::Semaphore { .. } => "permits-",
    }
}

/// Returns whether a node's path includes the number that the server appended.
pub fn has_sequence_number(path: &str) -> bool {
    path.ends_with(|c: char| c.is_ascii_digit())
}

/// Returns the lock that is stored under a path segment, if any name is encoded that way.
pub fn lock_name(segment: &str) -> Option<String> {
    Some(unescape(segment)).filter(|name| escape(name) == segment)
}

/// The inverse of [`Keys::fenced_value`], for the last segment of its path.
pub fn fenced_name(segment: &str) -> Option<String> {
    segment.strip_suffix("%value").map(unescape)
}

fn escape(segment: &str) -> String {
    match segment {
        // ZooKeeper rejects relative paths.
        "." | ".." => segment.replace('.', "%2E"),
        _ => utf8_percent_encode(segment, RESERVED).to_string(),
    }
}

fn unescape(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tied_and_wrapped_numbers_sort_last() {
        for marker in ["lock-", "__READ__", "a%3A1%201%202%20lock-permits-"] {
            let names = ["-2147483648", "2147483647", "-000000001", "2147483646"]
                .map(|number| format!("_c_{}-{marker}{number}", Uuid::nil()));
            let nodes = Keys::new(&[], "").parse_nodes("a", names.into());
            let overflowed: Vec<_> = nodes.iter().map(|node| has_overflowed(&node.path)).collect();
            assert_eq!(overflowed, [false, true, true, true], "{marker}");
        }
    }
}
