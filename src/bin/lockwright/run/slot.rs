//! The scheduled time that a run belongs to, and what to say if it is skipped.

use std::time::Duration;

use lockwright::cli_support::{Skip, Slot, SlotTime};
use lockwright::{Lock, LockError, current_slot};

use crate::duration;
use crate::exit::{self, CliError, Result};
use crate::slots::{SlotDate, is_in_future, reset_command};

#[derive(clap::Args)]
pub struct SlotArgs {
    /// Run only if the command has not yet succeeded for this scheduled time or a later one: Unix
    /// seconds, a date, or a time such as 2027-03-01T03:00+01:00. Without an offset, it is in UTC
    ///
    /// This and --every need one name, and an exclusive or write lock. They are refused for a name
    /// that an enclosing run holds, and if you set LOCKWRIGHT_OWNER. If the record cannot be
    /// written after the command, the exit code is 123 or 125.
    ///
    /// A month or a date: `2027-03`, `2027-03-01`, `2027/03/01`, `2027_03_01`.
    ///
    /// A time: `2027-03-01T03`, `2027-03-01 03:00`, `2027-03-01_03-00`, `2027/03/01/03`,
    /// `2027-03-01T03:00:00Z`, `Mon, 01 Mar 2027 03:00:00 GMT`.
    ///
    /// With an offset: `2027-03-01T04:00+01:00`, `2027-03-01 04:00:00 +0100 CET`, and the output of
    /// `date -Ihours`, `date -Iseconds` or `date -R`.
    ///
    /// A compact date, from 2000 to 2099: `202703`, `20270301`, `2027030103`, `202703010300`,
    /// `20270301030000`, `20270301T0300`.
    ///
    /// Unix seconds: `1803870000`, or `@1803870000`, which is never read as a date. Ten digits that
    /// can be either get the reading that is closer to the current time.
    ///
    /// Refused: a numeric date that does not start with the year, a zone abbreviation such as CST
    /// without an offset, milliseconds, and 6, 8 or more than 10 digits that are not a date.
    #[arg(long, value_name = "TIME", value_parser = SlotDate::parse, group = "schedule")]
    slot: Option<SlotDate>,
    /// Like --slot, with the current time rounded down to a multiple of this period, in UTC. The
    /// run may start up to 5s early
    #[arg(long, value_name = "DURATION", value_parser = parse_period, group = "schedule")]
    every: Option<Duration>,
    /// The exit code if the command is skipped, because its slot is already completed
    #[arg(long, value_name = "CODE", default_value_t = exit::SUCCESS, requires = "schedule")]
    pub skip_exit_code: exit::Code,
}

impl SlotArgs {
    pub fn date(&self) -> Result<Option<SlotDate>, LockError> {
        let periodic = self.every.map(current_slot).transpose()?;
        Ok(self.slot.or(periodic.map(SlotDate::at)))
    }
}

/// The slot of this run.
pub struct Schedule {
    pub slot: Slot,
    date: SlotDate,
    /// Whether `slot` is the date's digits read as Unix seconds, as in the job's record.
    is_misread: bool,
}

impl Schedule {
    pub async fn new(lock: &Lock, date: SlotDate) -> Result<Self, LockError> {
        let mut schedule = Self {
            slot: Slot::new(lock, date.time)?,
            date,
            is_misread: false,
        };
        schedule.follow_record().await.map(|()| schedule)
    }

    /// Checks the slot again once the lock is held. Its last holder may have created the record.
    pub async fn check_as_holder(&mut self) -> Result<Option<Skip>, LockError> {
        self.follow_record().await?;
        self.slot.check_as_holder().await
    }

    /// Returns a warning if completing this slot would make the other hosts skip the job.
    pub fn warning(&self) -> Option<String> {
        let (slot, now) = (self.date.slot_time(), SlotTime::now());
        is_in_future(slot, now).then(|| {
            format!(
                "the slot {slot} is in the future (this host's clock shows {now}), so job {:?} will \
                 be skipped for every earlier slot",
                self.slot.job()
            )
        })
    }

    /// Continues a record that has this spelling of a date as Unix seconds. Such a record can be years
    /// ahead, as 2027030103 is in 2034, so the job would skip every slot that is read correctly.
    async fn follow_record(&mut self) -> Result<(), LockError> {
        let Some(misreading) = self.date.misreading().and_then(SlotTime::new) else {
            return Ok(());
        };
        let record = self.slot.latest_completed().await?;
        let meant = record.and_then(|record| SlotDate::misread_as(record, SlotTime::now()));
        self.is_misread = meant.is_some_and(|meant| meant.is_spelled_like(&self.date));
        self.slot.set_time(if self.is_misread {
            misreading
        } else {
            self.date.slot_time()
        });
        Ok(())
    }

    /// Returns the notice for an ordinary skip, and an error if later runs would be skipped too.
    pub fn explain(&self, mut skip: Skip) -> Result<String> {
        let (job, now) = (self.slot.job(), SlotTime::now());
        let mut misread = SlotDate::misread_as(skip.recorded, now).map(|date| date.slot_time());
        if self.is_misread {
            skip.slot = self.date.slot_time();
            skip.recorded = misread.take().unwrap_or(skip.recorded);
        }
        let Skip { slot, recorded, .. } = skip;
        let message = if skip.is_due_to_future_record(now) {
            let remedy = match misread {
                Some(date) => {
                    format!(
                        "Its writer misread the compact date of {date} as Unix seconds. Check that date"
                    )
                }
                None => "Correct the clock or the slot of the host that is wrong".to_owned(),
            };
            format!(
                "job {job:?} did not run for the slot {slot}: its last completed slot, {recorded}, is \
                 in the future (this host's clock shows {now}). {remedy}, then run `{}` with the same URL and namespace",
                reset_command(&job)
            )
        } else if skip.is_due_to_slot_in_1970() {
            format!(
                "job {job:?} did not run: the slot {slot} is in 1970, and its last completed slot is \
                 {recorded} (a number counts as Unix seconds; write a date such as 2027-03-01)"
            )
        } else if self.date.is_padded && slot < recorded {
            format!(
                "job {job:?} did not run: its slot is a number that has started over, such as an hour \
                 or a day of the year (write the whole date, such as 2027-03-01T03)"
            )
        } else {
            return Ok(format!(
                "skipped: the job has already run for this slot or a later one \
                 (this slot is {slot}, and the last completed one {recorded})"
            ));
        };
        Err(CliError::new(exit::ERROR, message))
    }
}

fn parse_period(text: &str) -> Result<Duration, &'static str> {
    const DAY: u64 = 24 * 60 * 60;
    match duration::parse(text)? {
        period if period.as_millis() == 0 => Err("a period must be at least 1ms"),
        // A month or year parses as its average length, so two runs could fall into one period.
        period if period.as_secs() > 28 * DAY && !period.as_secs().is_multiple_of(DAY) => {
            Err("months and years vary in length (use --slot with the date)")
        }
        period => Ok(period),
    }
}
