//! Replacing the write hold with a read hold when only readers remain.
//!
//! A read that re-enters a write shares the write hold, and so costs no request. The backend learns
//! of it only if it outlives the last writer. The two holds overlap, so no writer gets in between.

use std::sync::Arc;

use super::Holder;
use crate::engine::local::claim::Claim;
use crate::engine::reentry::record::{GuardId, Record};
use crate::engine::session::tasks::TaskOutput;
use crate::error::LockError;
use crate::protocol::{Feature, Kind};

impl Holder {
    pub fn downgrade(self: &Arc<Self>, guard: GuardId) {
        self.update(|state| state.record.downgrade(guard));
    }

    /// Completes when the backend holds the lock no more strongly than the guards need. The work
    /// continues if the future is dropped.
    pub async fn converted(self: &Arc<Self>) -> Result<(), LockError> {
        self.spawn_conversion().await?
    }

    pub(super) fn spawn_conversion(self: &Arc<Self>) -> TaskOutput<Result<(), LockError>> {
        self.session.tasks.spawn_with_output(self.clone().convert())
    }

    async fn convert(self: Arc<Self>) -> Result<(), LockError> {
        let _converting = self.converting.lock().await;
        if !self.supports(Feature::RemoteReentry) || !self.inspect(Record::is_held_too_strongly) {
            return Ok(());
        }
        let read = match self.duplicate_retryably(Kind::Read).await {
            Ok(read) => Claim::dedicated(read),
            // The last reader has left in the meantime.
            Err(_) if self.inspect(Record::is_ended) => return Ok(()),
            Err(error) => return Err(error),
        };
        let surplus = self.update(|state| {
            if state.record.is_held_too_strongly() && state.is_held() {
                state.replace_claim(read)
            } else {
                Some(read)
            }
        });
        if let Some(Ok(Some(hold))) = surplus.map(Claim::hand_off) {
            // The two holds are known to have overlapped, so a loss of this one is harmless.
            let _ = hold.release().await;
        }
        Ok(())
    }
}
