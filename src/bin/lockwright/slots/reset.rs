//! `lockwright reset-slot`: replaces or deletes a job's record after confirmation.

use std::time::Duration;

use futures_util::TryFutureExt;
use lockwright::cli_support::{SlotTime, delete_runner_record, slot_record};
use lockwright::{Client, LockError};

use super::{Job, SlotDate, is_in_future};
use crate::duration;
use crate::exit::{self, CliError, Result};
use crate::output::{self, Format};

/// Forget a job's last completed slot, so that it runs at its next scheduled time
///
/// Shows the record and asks for confirmation. Takes the job's lock, so it never interrupts a run.
/// Exits with 1 if nothing was reset, and with 124 if the lock is still held after --wait.
#[derive(clap::Args)]
pub struct ResetSlot {
    /// The exact name of the job's lock (not a pattern)
    name: String,
    /// Record this slot as the last completed one, so that it does not run again
    #[arg(long, value_name = "TIME", value_parser = SlotDate::parse)]
    to: Option<SlotDate>,
    /// Delete the record, so that `slots` no longer lists a job that was renamed or retired. A runner
    /// that starts afterwards waits for its next time, as for a new job
    #[arg(long, conflicts_with = "to")]
    delete: bool,
    /// Maximum time to wait for a running job
    #[arg(short, long, value_name = "DURATION", value_parser = duration::parse, default_value = "10s")]
    wait: Duration,
    /// Do not ask for confirmation. Required if stdin is not a terminal
    #[arg(long)]
    yes: bool,
}

impl ResetSlot {
    pub async fn execute(self, url: &str, format: Format) -> Result<exit::Code> {
        let name = &self.name;
        let not_reset = |code, reason: &str| {
            CliError::new(code, format!("job {name:?} was not reset: {reason}"))
        };

        let slot = self.to.map(|date| date.slot_time());
        if let Some(slot) = slot.filter(|slot| is_in_future(*slot, SlotTime::now())) {
            let reason = format!("{slot} is in the future, and the job would not run until then");
            return Err(not_reset(exit::ERROR, &reason));
        }

        let client = Client::connect(url).await?;
        let record = slot_record(&client, name);
        let Some(shown) = record.read().await? else {
            let reason = "it has no record (`lockwright slots` lists the jobs)";
            return Err(not_reset(exit::FAILURE, reason));
        };
        let job = [Job::new(name.clone(), shown, SlotTime::now())];
        match format {
            Format::Text => output::stdout(&super::render(&job)),
            Format::Json => output::json(&job),
        }
        let target = slot.map(|slot| format!(" to {slot}")).unwrap_or_default();
        let verb = if self.delete { "Delete" } else { "Reset" };
        let question =
            format!("{verb} this record{target}? A slot that has already run may then run again.");
        if !self.yes && !output::confirm(&question)? {
            return Err(not_reset(exit::FAILURE, "cancelled"));
        }

        let lock = client.lock(name).label("reset-slot");
        let Some(guard) = lock.try_lock_for(self.wait).await? else {
            let reason = "its lock is held (see `lockwright ls`, or pass a longer --wait)";
            return Err(not_reset(exit::LOCK_BUSY, reason));
        };
        let replace = async {
            if record.read().await? != Some(shown) {
                return Err(not_reset(exit::FAILURE, "its record has changed meanwhile"));
            }
            let written = if self.delete {
                // The slot's record goes last, so that the command can be repeated after a failure.
                let token = guard.token();
                delete_runner_record_if_allowed(&client, name, token)
                    .and_then(|()| record.delete(token))
                    .await
            } else {
                record.write(guard.token(), slot.unwrap_or(SlotTime::EPOCH)).await
            };
            match written {
                Err(LockError::Lost) => {
                    let reason = "its record was written with a larger fencing token";
                    Err(not_reset(exit::ERROR, reason))
                }
                result => Ok(result?),
            }
        };
        let outcome = replace.await;
        // The write is fenced, so a loss does not matter.
        let _ = guard.unlock().await;
        outcome?;
        output::report(&match slot {
            Some(slot) => format!("reset job {name:?}: it runs for any slot after {slot}"),
            None if self.delete => format!("deleted the record of job {name:?}"),
            None => format!("reset job {name:?}: it runs at its next scheduled time"),
        });
        Ok(exit::SUCCESS)
    }
}

/// A job of `run` needs no right to the runners' record, so a refusal must not keep its slot from being deleted.
async fn delete_runner_record_if_allowed(
    client: &Client,
    job: &str,
    token: i64,
) -> std::result::Result<(), LockError> {
    match delete_runner_record(client, job, token).await {
        Err(error @ (LockError::Refused(_) | LockError::Lost)) => {
            output::report(&format!(
                "warning: if job {job:?} has runners, they can repeat its latest time, because \
                 \"{job}:runner\" was not deleted: {error}"
            ));
            Ok(())
        }
        result => result,
    }
}
