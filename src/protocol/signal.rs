//! The labels of the tickets that only carry a message from one client to another.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

/// A load tells a waiting writer that it is making progress.
pub const HEARTBEAT: &str = "lockwright:loading";

/// Starts the label of a probe, which detects a cycle.
pub const PROBE_PREFIX: &str = "lockwright:probe:";

pub fn is_signal(label: &str) -> bool {
    label == HEARTBEAT || label.starts_with(PROBE_PREFIX)
}

/// Returns whether the lock `name` only carries [probes](CallProbe).
#[allow(dead_code, reason = "used only by Redis")]
pub fn is_probe_lock(name: &str) -> bool {
    name.starts_with(PROBE_PREFIX)
}

/// FNV-1a, which is the same in every process and version.
#[inline]
pub fn stable_hash(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Says that a call holds one resource and waits for another.
///
/// It is a read hold whose lock name is the text of `held`, and whose label is the text of `awaited`.
/// So each label names the lock to list next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CallProbe {
    /// What others wait for.
    pub held: Resource,
    /// What the call waits for.
    pub awaited: Resource,
}

/// A lock, or the guards in one of its holders that block a sibling.
///
/// Its text is `PROBE_PREFIX`, and 16 and 6 hexadecimal digits for its fields, which just fits a label.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Resource {
    name_hash: u64,
    part: u32,
}

impl Resource {
    const WHOLE_LOCK: u32 = 0;
    const BLOCKERS: std::ops::Range<u32> = 2..1 << 24;

    /// Returns the lock with this name.
    pub fn lock(name: &str) -> Self {
        Self {
            name_hash: stable_hash(name),
            part: Self::WHOLE_LOCK,
        }
    }

    /// Returns a set of guards within the lock `name`. Only the holder's client derives it from `identity`,
    /// so that hash need not be stable.
    pub fn blockers(name: &str, identity: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        identity.hash(&mut hasher);
        Self {
            part: Self::BLOCKERS.start + hasher.finish() as u32 % Self::BLOCKERS.len() as u32,
            ..Self::lock(name)
        }
    }

    /// Returns the [`lock`](Self::lock) with the same name.
    #[cfg(feature = "cli")]
    pub fn whole_lock(self) -> Self {
        Self {
            part: Self::WHOLE_LOCK,
            ..self
        }
    }

    /// Returns `None` for any other text, including the label of a lookup's probe.
    pub fn parse(text: &str) -> Option<Self> {
        let (name_hash, part) = text.strip_prefix(PROBE_PREFIX)?.split_at_checked(16)?;
        Some(Self {
            name_hash: u64::from_str_radix(name_hash, 16).ok()?,
            part: u32::from_str_radix(part, 16).ok().filter(|_| part.len() == 6)?,
        })
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{PROBE_PREFIX}{:016x}{:06x}", self.name_hash, self.part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::MAX_LABEL_BYTES;

    #[test]
    fn resource_is_a_signal_label_that_reads_back() {
        let lock = Resource::lock("a");
        assert_eq!(lock.to_string(), "lockwright:probe:af63dc4c8601ec8c000000");
        let blockers = (0..1000).map(|level| Resource::blockers("a", level));
        for resource in blockers.chain([lock]) {
            let label = resource.to_string();
            assert!(is_signal(&label) && label.len() <= MAX_LABEL_BYTES);
            assert_eq!(Resource::parse(&label), Some(resource));
        }
    }

    #[test]
    fn other_labels_are_no_resources() {
        let of_lookup = "lockwright:probe:af63dc4c8601ec8c";
        for label in [
            HEARTBEAT,
            PROBE_PREFIX,
            of_lookup,
            "lockwright:probe:€€€€€€€€",
        ] {
            assert_eq!(Resource::parse(label), None, "{label}");
        }
    }
}
