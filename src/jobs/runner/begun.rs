//! The fenced value `<name>:runner`, which reads `begun <Unix time in ms>`.
//!
//! It tells a host that starts that the schedule is in use, even if its first run has yet to succeed.

use std::sync::Arc;

use crate::engine::Session;
use crate::error::{LockError, quote};
use crate::jobs::slot::SlotTime;
use crate::locks::{Fenced, validate};

/// The latest time for which a runner has begun its job.
pub struct BegunRecord {
    session: Arc<Session>,
    name: String,
}

impl BegunRecord {
    /// Fails if the job's name is too long for a runner.
    pub fn new(session: Arc<Session>, job: &str) -> Result<Self, LockError> {
        let name = format!("{job}:runner");
        validate::name(&name)?;
        Ok(Self { session, name })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Fails instead of letting the runner overwrite a value of the application.
    pub async fn read(&self) -> Result<Option<SlotTime>, LockError> {
        let Some(text) = self.value().peek().await? else {
            return Ok(None);
        };
        parse(&text).map(Some).ok_or_else(|| {
            LockError::Refused(format!(
                "the fenced value {} does not belong to a runner (choose another name)",
                quote(&self.name)
            ))
        })
    }

    /// `token` is that of the job's lock.
    pub async fn write(&self, token: i64, time: SlotTime) -> Result<(), LockError> {
        self.value().set(token, &format!("begun {}", time.0)).await
    }

    /// Removes the record, but leaves a value of the application. `token` is that of the job's lock.
    #[cfg(feature = "cli")]
    pub async fn delete(&self, token: i64) -> Result<(), LockError> {
        if self.value().peek().await?.as_deref().and_then(parse).is_none() {
            Ok(())
        } else if self.session.capabilities().supports(crate::protocol::Feature::FencedDelete) {
            self.value().delete(token).await
        } else {
            // No schedule contains the epoch, so every build reads this like a missing record.
            self.write(token, SlotTime::EPOCH).await
        }
    }

    fn value(&self) -> Fenced {
        Fenced::new(self.session.clone(), self.name.clone())
    }
}

fn parse(text: &str) -> Option<SlotTime> {
    text.strip_prefix("begun ")?.parse().ok().map(SlotTime)
}
