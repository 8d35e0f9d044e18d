//! The fenced value `<name>:slot`, which reads `completed <Unix time in ms>`.
//!
//! Running clients refuse any other text, so the format cannot be extended.

use std::fmt;
use std::sync::Arc;

use super::time::SlotTime;
use crate::engine::{IfMissing, Session};
use crate::error::LockError;
use crate::locks::Fenced;
use crate::protocol::FencedWrite;

const SUFFIX: &str = ":slot";
/// Stands for no record where a fenced value cannot be deleted. It reads as a reset.
const DELETED: &str = "completed 00";

/// The latest slot for which a job has succeeded.
pub struct SlotRecord {
    session: Arc<Session>,
    name: String,
    if_missing: IfMissing,
}

impl SlotRecord {
    pub(crate) fn new(session: Arc<Session>, job: &str) -> Self {
        let name = format!("{job}{SUFFIX}");
        Self::named(session, name)
    }

    fn named(session: Arc<Session>, name: String) -> Self {
        let if_missing = IfMissing::Leave;
        Self {
            session,
            name,
            if_missing,
        }
    }

    /// Makes the client restore what this writes, even if the server loses the record altogether.
    pub(super) fn restore_if_missing(&mut self) {
        self.if_missing = IfMissing::Restore;
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns `None` if the job has never succeeded.
    pub async fn read(&self) -> Result<Option<SlotTime>, LockError> {
        self.decode(self.read_text().await?)
    }

    /// Like [`read`](Self::read), for the decision to run the job. It waits out a loss of data.
    pub(super) async fn read_restored(&self) -> Result<Option<SlotTime>, LockError> {
        let text = self.session.read_restored_record(&self.name).await?;
        self.decode(text.filter(|text| text != DELETED))
    }

    fn decode(&self, text: Option<String>) -> Result<Option<SlotTime>, LockError> {
        let Some(text) = text else {
            return Ok(None);
        };
        parse(&text).map(Some).ok_or_else(|| {
            LockError::Refused(format!(
                "the fenced value {:?} does not record a slot (choose another name)",
                self.name
            ))
        })
    }

    /// Replaces the record, even with an earlier slot. `token` is that of the job's lock.
    pub async fn write(&self, token: i64, slot: SlotTime) -> Result<(), LockError> {
        let (name, text) = (&self.name, &format!("completed {}", slot.0));
        let write = self.session.with_retry(|backend| backend.write_record(name, token, text));
        match write.await? {
            FencedWrite::Written => {
                self.session.recovery.on_recorded(name, token, text, self.if_missing);
                Ok(())
            }
            FencedWrite::Stale => Err(LockError::Lost),
        }
    }

    /// Removes the record. `token` is that of the job's lock.
    #[cfg(feature = "cli")]
    pub async fn delete(&self, token: i64) -> Result<(), LockError> {
        let value = Fenced::new(self.session.clone(), self.name.clone());
        if self.session.capabilities().supports(crate::protocol::Feature::FencedDelete) {
            value.delete(token).await
        } else {
            value.set(token, DELETED).await
        }
    }

    /// Returns the latest completed slot of each job whose name matches `pattern`.
    #[cfg(feature = "cli")]
    pub(crate) async fn list(
        session: &Arc<Session>,
        pattern: &str,
    ) -> Result<std::collections::BTreeMap<String, SlotTime>, LockError> {
        use futures_util::{StreamExt, TryStreamExt, stream};

        /// Small enough that a listing delays lock requests only briefly.
        const CONCURRENT_READS: usize = 32;

        let pattern = format!("{pattern}{SUFFIX}");
        let names = if pattern.contains('*') {
            session.with_retry(|backend| backend.list_fenced(&pattern)).await?
        } else {
            vec![pattern]
        };
        let read = |name: String| async move {
            let record = Self::named(session.clone(), name);
            // An application's own value can have such a name too.
            let slot = record.read_text().await?.as_deref().and_then(parse);
            Ok(record.name.strip_suffix(SUFFIX).map(str::to_owned).zip(slot))
        };
        let records = stream::iter(names).map(read).buffer_unordered(CONCURRENT_READS);
        records
            .try_filter_map(|record| std::future::ready(Ok(record)))
            .try_collect()
            .await
    }

    async fn read_text(&self) -> Result<Option<String>, LockError> {
        let text = Fenced::new(self.session.clone(), self.name.clone()).peek().await?;
        Ok(text.filter(|text| text != DELETED))
    }
}

impl fmt::Debug for SlotRecord {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_tuple("SlotRecord").field(&self.name).finish()
    }
}

fn parse(text: &str) -> Option<SlotTime> {
    text.strip_prefix("completed ")?.parse().ok().map(SlotTime)
}
