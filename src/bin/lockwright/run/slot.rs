//! The scheduled time that a run belongs to.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::duration;

#[derive(clap::Args)]
pub struct SlotArgs {
    /// Run only if the command has not yet succeeded for this scheduled time or a later one: Unix
    /// seconds, a date, or a UTC time such as 2027-03-01T03:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    slot: Option<SystemTime>,
    /// Like --slot, with the current time rounded down to a multiple of this period, in UTC
    #[arg(long, value_name = "DURATION", value_parser = parse_period, conflicts_with = "slot")]
    every: Option<Duration>,
}

impl SlotArgs {
    pub fn time(&self) -> Option<SystemTime> {
        self.slot.or(self.every.map(|period| {
            let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
            UNIX_EPOCH + Duration::from_millis((now - now % period.as_millis()) as u64)
        }))
    }
}

fn parse_time(text: &str) -> Result<SystemTime, &'static str> {
    /// The end of the year 9999. A larger number is probably in milliseconds, and as a slot it would
    /// suppress every later run.
    const MAX_SECONDS: u64 = 253_402_300_799;
    let time = match text.parse() {
        Ok(seconds) => (seconds <= MAX_SECONDS).then(|| UNIX_EPOCH + Duration::from_secs(seconds)),
        Err(_) => humantime::parse_rfc3339_weak(text)
            .or_else(|_| humantime::parse_rfc3339(&format!("{text}T00:00:00Z")))
            .ok(),
    };
    time.ok_or("expected Unix seconds, a date, or a UTC time such as 2027-03-01T03:00:00Z")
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
