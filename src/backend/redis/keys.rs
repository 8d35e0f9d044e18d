//! Key and channel names. They are part of the stored format, and must not change.

use std::ops::RangeInclusive;

use crate::protocol::{Request, Strings};
use crate::url::Address;

const CLUSTER_SLOTS: u16 = 16384;
const EPOCH_TAG: &str = "lockwright:epoch:";

/// The names within one namespace.
#[derive(Clone)]
pub struct Keys {
    namespace: String,
}

impl Keys {
    pub fn new(namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
        }
    }

    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns `<namespace>:{<name>}`, the key of a lock's hash.
    ///
    /// The braces are a hash tag, which puts all keys of a lock in one cluster slot. The name is
    /// escaped so that it can neither close the tag nor collide with another name.
    pub fn lock(&self, name: &str) -> String {
        let mut key = String::with_capacity(self.namespace.len() + name.len() + 3);
        self.write_lock(name, &mut key);
        key
    }

    fn write_lock(&self, name: &str, key: &mut String) {
        key.push_str(&self.namespace);
        key.push_str(":{");
        // Without an early exit, the compiler checks many bytes at once.
        let is_special = |byte| matches!(byte, b'%' | b'{' | b'}');
        if name.bytes().fold(false, |any, byte| any | is_special(byte)) {
            let name = name.replace('%', "%25");
            key.push_str(&name.replace('{', "%7B").replace('}', "%7D"));
        } else {
            key.push_str(name);
        }
        key.push('}');
    }

    /// The inverse of [`Keys::lock`].
    pub fn lock_name(&self, key: &str) -> Option<String> {
        let name = key.strip_prefix(&self.namespace)?.strip_prefix(":{")?.strip_suffix('}')?;
        Some(name.replace("%7D", "}").replace("%7B", "{").replace("%25", "%"))
    }

    /// Appends the two keys that the scripts need for each lock.
    pub fn write_lock_and_queue(&self, name: &str, keys: &mut Strings) {
        let start = keys.concat().len();
        keys.push_with(|text| self.write_lock(name, text));
        keys.push_with(|text| {
            text.extend_from_within(start..);
            text.push_str(":queue");
        });
    }

    pub fn lock_and_queue(&self, name: &str) -> Vec<String> {
        let mut keys = Strings::default();
        self.write_lock_and_queue(name, &mut keys);
        keys.to_vec()
    }

    pub fn queue(&self, name: &str) -> String {
        self.lock(name) + ":queue"
    }

    /// Appends the key of the requesting client's receipt. The lock script derives the same name.
    pub fn write_receipt(&self, request: &Request, key: &mut String) {
        self.write_lock(&request.lock, key);
        key.push_str(":done:");
        key.extend(request.ticket.split(':').next());
    }

    pub fn fenced_value(&self, name: &str) -> String {
        self.lock(name) + ":fenced"
    }

    /// The inverse of [`Keys::fenced_value`].
    #[allow(dead_code, reason = "used only by the CLI")]
    pub fn fenced_name(&self, key: &str) -> Option<String> {
        self.lock_name(key.strip_suffix(":fenced")?)
    }

    /// Returns the key of a server's epoch. On a cluster, `number` selects one of the node's slots.
    pub fn epoch(&self, number: u32, identity: &str) -> String {
        format!("{}:{{{EPOCH_TAG}{number}}}:{identity}", self.namespace)
    }

    /// Returns the `SCAN` pattern for all keys of the namespace.
    pub fn glob(&self) -> String {
        format!("{}:{{*", self.namespace)
    }

    /// Returns whether one of those keys is the hash of a lock or an epoch.
    pub fn may_be_pinned(&self, key: &str) -> bool {
        key.ends_with('}') || key.split_once('{').is_some_and(|(_, it)| it.starts_with(EPOCH_TAG))
    }

    /// Returns a client's pub/sub channel. The lock script derives the same name from the key and
    /// the ticket.
    pub fn channel(&self, client_id: &str) -> String {
        format!("{}:wake:{client_id}", self.namespace)
    }

    /// Returns the channel, in a lock's slot, for its messages to one client.
    pub fn shard_channel(&self, name: &str, client_id: &str) -> String {
        let tag = &self.lock(name)[self.namespace.len() + 1..];
        self.channel(&format!("{tag}:{client_id}"))
    }
}

/// Escapes every special character of a `SCAN` pattern except `*`.
pub fn escape_glob(pattern: &str) -> String {
    pattern.replace('\\', r"\\").replace('?', r"\?").replace('[', r"\[")
}

/// One entry of a `CLUSTER SLOTS` reply.
#[derive(Clone)]
pub struct Assignment {
    pub slots: RangeInclusive<u16>,
    pub primary: Address,
}

/// Returns the cluster slot of a key.
pub fn hash_slot(key: &str) -> u16 {
    let tag = key
        .split_once('{')
        .and_then(|(_, rest)| rest.split_once('}'))
        .map(|(tag, _)| tag)
        .filter(|tag| !tag.is_empty());
    crc16::State::<crc16::XMODEM>::calculate(tag.unwrap_or(key).as_bytes()) % CLUSTER_SLOTS
}
