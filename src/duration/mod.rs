//! The duration syntax that URLs, `Config` and the CLI share.

#[cfg(test)]
mod tests;
mod units;

use std::fmt;
use std::time::Duration;

pub use units::InUnits;

/// Small enough to add to an `Instant`.
const MAX_DURATION: Duration = Duration::from_secs(u32::MAX as u64 * 3600);
const MAX_TEXT_LEN: usize = 128;

/// A bare number from this one up was probably meant as milliseconds, as Redis and Redisson take them.
const LIKELY_MILLIS: Duration = Duration::from_secs(1000);

/// The value of a setting, and how it was written.
#[derive(Clone, Copy, Debug)]
pub struct WrittenDuration {
    /// The value.
    pub length: Duration,
    has_unit: bool,
}

/// Explains that a setting is a thousand times as long as its author probably meant.
#[derive(Clone, Copy, Debug)]
pub struct UnitWarning {
    setting: &'static str,
    length: Duration,
}

impl WrittenDuration {
    /// Like [`parse`].
    pub fn parse(text: &str) -> Option<Self> {
        Some(Self {
            length: parse(text)?,
            has_unit: text.contains(char::is_alphabetic),
        })
    }

    /// Returns a warning about `setting` if this is a large number without a unit.
    pub fn warning(self, setting: &'static str) -> Option<UnitWarning> {
        let length = self.length;
        (!self.has_unit && length >= LIKELY_MILLIS).then_some(UnitWarning { setting, length })
    }
}

impl From<Duration> for WrittenDuration {
    fn from(length: Duration) -> Self {
        Self {
            length,
            has_unit: true,
        }
    }
}

impl fmt::Display for UnitWarning {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (setting, number) = (self.setting, self.length.as_secs_f64());
        write!(
            f,
            "`{setting}` is {number} without a unit, which means {} (write {number}ms for \
             milliseconds, or {number}s to keep it)",
            InUnits(self.length)
        )
    }
}

/// Parses a duration such as `1h30m`, with an optional leading `+`. A bare number is in
/// seconds, as it is for `flock`.
pub fn parse(text: &str) -> Option<Duration> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    if text.len() > MAX_TEXT_LEN {
        return None;
    }
    let is_number = !text.is_empty() && text.chars().all(|c| c.is_ascii_digit() || c == '.');
    let duration = if is_number {
        units::parse(&format!("0{text}s")) // the zero completes `.5`
    } else {
        units::parse(text)
    };
    duration.filter(|duration| *duration <= MAX_DURATION)
}

/// Ends the error message for a `text` that [`parse`] has refused.
pub fn expected(text: &str) -> &'static str {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let words = text.split_whitespace();
    let mut pairs = words.clone().zip(words.skip(1));
    if pairs.any(|(left, right)| left.ends_with(is_numeric) && right.starts_with(is_numeric)) {
        "expected a duration such as 500ms or 1h30m (no space in a number)"
    } else {
        "expected a duration such as 500ms or 1h30m"
    }
}
