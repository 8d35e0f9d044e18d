//! The records of scheduled jobs, as `slots`, `reset-slot`, `doctor` and the dashboard show them.

use std::time::Duration;

use lockwright::cli_support::{self, SlotTime};
use lockwright::{Client, LockError};
use serde::Serialize;

use crate::{duration, output, table};
pub use date::SlotDate;
pub use list::Slots;
pub use reset::ResetSlot;

mod date;
mod list;
mod reset;

/// How far a local time can be ahead of UTC.
const MAX_UTC_OFFSET: Duration = Duration::from_secs(14 * 60 * 60);

#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// Later than the clock, but no more than a local time without an offset can be.
    Ahead,
    /// Later than the clock in any time zone.
    Future,
    /// A compact date that is stored as Unix seconds.
    Misread,
}

/// A job's last completed slot. The field names are the JSON keys.
#[derive(Clone, Serialize)]
pub struct Job {
    pub name: String,
    /// In Unix milliseconds, or `None` after a reset.
    slot: Option<u64>,
    /// The same in RFC 3339, up to the year 9999.
    time: Option<String>,
    pub status: Option<Status>,
    /// What the status means, and the remedy.
    pub advice: Option<String>,
    #[serde(skip)]
    age: String,
}

/// Returns the jobs whose names match `pattern`, sorted by name.
pub async fn list(client: &Client, pattern: &str) -> Result<Vec<Job>, LockError> {
    let records = cli_support::slot_records(client, pattern).await?;
    let now = SlotTime::now();
    Ok(records.into_iter().map(|(name, record)| Job::new(name, record, now)).collect())
}

impl Job {
    fn new(name: String, record: SlotTime, now: SlotTime) -> Self {
        let slot = SlotDate::misread_as(record, now).map_or(record, |date| date.slot_time());
        let status = if is_in_future(slot, now) {
            Some(Status::Future)
        } else if slot != record {
            Some(Status::Misread)
        } else {
            slot.is_ahead_of(now).then_some(Status::Ahead)
        };
        let reset = reset_command(&name);
        let advice = status.map(|status| match status {
            Status::Future => format!(
                "job {name:?} is skipped until {slot}, its last completed slot, but the time is \
                 {now} (correct the clock or the slot of the host that ran it, then run `{reset}`)"
            ),
            Status::Ahead => format!(
                "job {name:?} has completed the slot {slot}, but the time is {now} (unless its \
                 slots are local times without an offset, check the clocks, then run `{reset}`)"
            ),
            Status::Misread => format!(
                "job {name:?} has the slot {slot} stored as {record}, which is its compact date in Unix \
                 seconds (keep that spelling until you have run `{reset} --to {slot}`)"
            ),
        });
        let slot = Some(slot).filter(|slot| *slot != SlotTime::EPOCH);
        let age = slot.map(|slot| {
            if slot > now {
                format!("in {}", duration::format(slot.since(now)))
            } else {
                format!("{} ago", duration::format(now.since(slot)))
            }
        });
        Self {
            name,
            slot: slot.map(|slot| slot.0.try_into().unwrap_or(u64::MAX)),
            time: slot.map(|slot| slot.to_string()),
            status,
            advice,
            age: age.unwrap_or_default(),
        }
    }

    fn row(&self) -> [String; 4] {
        let status = match self.status {
            Some(Status::Ahead) => "ahead",
            Some(Status::Future) => "future",
            Some(Status::Misread) => "misread",
            None => "",
        };
        [
            output::escape_controls(&self.name),
            self.time.as_deref().unwrap_or("none").to_owned(),
            self.age.clone(),
            status.to_owned(),
        ]
    }
}

/// Returns whether `slot` is later than the clock in any time zone.
pub fn is_in_future(slot: SlotTime, now: SlotTime) -> bool {
    slot.since(now) > MAX_UTC_OFFSET
}

fn render(jobs: &[Job]) -> String {
    table::align(
        ["JOB", "LAST COMPLETED SLOT", "WHEN", "STATUS"],
        jobs.iter().map(Job::row),
    )
}

/// Returns the shell command that resets a job's record.
pub fn reset_command(job: &str) -> String {
    let separator = if job.starts_with('-') { "-- " } else { "" };
    if job.chars().all(|it| it.is_alphanumeric() || "-_.:/".contains(it)) {
        format!("lockwright reset-slot {separator}{job}")
    } else {
        format!(
            "lockwright reset-slot {separator}'{}'",
            job.replace('\'', r"'\''")
        )
    }
}
