//! Which records of jobs a client writes again after a loss of data. It does no I/O.
//!
//! A client knows only its own latest record, and another host may have written a later one.
//!
//! | The server has | The record is restored |
//! |---|---|
//! | Another record | Always. The server keeps the one with the larger token |
//! | None | Only for `call_once`, and not after a flush. A runner without a record waits for its next time, whereas an old record would make it repeat one |

use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;

use crate::protocol::LossKind;

/// The records of this many jobs are remembered, the latest first.
const CAPACITY: NonZeroUsize = NonZeroUsize::new(1000).expect("it is not zero");

/// What to do if the server has lost a record altogether.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IfMissing {
    Restore,
    Leave,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Record {
    pub token: i64,
    pub value: Arc<str>,
    pub if_missing: IfMissing,
}

/// Empty until a job has run.
#[derive(Default)]
pub struct Records(Option<LruCache<Arc<str>, Record>>);

impl Records {
    pub fn remember(&mut self, name: &str, record: Record) {
        self.0
            .get_or_insert_with(|| LruCache::sparse(CAPACITY))
            .put(name.into(), record);
    }

    pub fn names(&self, is_affected: impl Fn(&str) -> bool) -> Vec<Arc<str>> {
        let names = self.0.iter().flatten().map(|(name, _)| name);
        names.filter(|name| is_affected(name)).cloned().collect()
    }

    /// Returns the record to write, given the value that the server has.
    pub fn replacement(
        &mut self,
        name: &str,
        stored: Option<&str>,
        loss: LossKind,
    ) -> Option<Record> {
        let record = self.0.as_mut()?.peek_mut(name)?;
        if stored.is_none() && loss == LossKind::Flush {
            record.if_missing = IfMissing::Leave;
        }
        let is_needed = match stored {
            Some(value) => *value != *record.value,
            None => record.if_missing == IfMissing::Restore,
        };
        is_needed.then(|| record.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_record_is_restored_only_for_call_once_and_not_after_a_flush() {
        let mut records = Records::default();
        for (name, if_missing) in [("once", IfMissing::Restore), ("runner", IfMissing::Leave)] {
            let (token, value) = (7, "new".into());
            records.remember(
                name,
                Record {
                    token,
                    value,
                    if_missing,
                },
            );
        }
        let mut restores = |name, stored, loss| records.replacement(name, stored, loss).is_some();
        for name in ["once", "runner"] {
            assert!(restores(name, Some("old"), LossKind::NewServer));
            assert!(!restores(name, Some("new"), LossKind::Flush));
        }
        assert!(restores("once", None, LossKind::NewServer));
        assert!(!restores("runner", None, LossKind::NewServer));
        assert!(!restores("once", None, LossKind::Flush));
        assert!(
            !restores("once", None, LossKind::NewServer),
            "a restart has undone the flush"
        );
    }
}
