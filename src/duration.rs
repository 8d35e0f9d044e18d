//! The duration syntax that URLs, `Config` and the CLI share.

use std::time::Duration;

/// Ends the error message for an invalid duration.
pub const EXPECTED: &str = "expected a duration such as 500ms, 1.5s, 5min or 1h30m";

/// Small enough to add to an `Instant`.
const MAX_DURATION: Duration = Duration::from_secs(u32::MAX as u64 * 3600);
// humantime can panic on a sum near `Duration::MAX`, which these two limits make unreachable.
const MAX_TEXT_LEN: usize = 128;
const MAX_NUMBER_LEN: usize = 10;

/// Parses a duration in humantime's syntax, with an optional leading `+`. A bare number is in
/// seconds, as it is for `flock`.
pub fn parse(text: &str) -> Option<Duration> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    if text.len() > MAX_TEXT_LEN {
        return None;
    }
    let is_number = !text.is_empty() && text.chars().all(|c| c.is_ascii_digit() || c == '.');
    if is_number {
        return parse_with_units(&format!("0{text}s")); // the zero completes `.5`
    }
    parse_with_units(text)
}

fn parse_with_units(text: &str) -> Option<Duration> {
    let has_huge_number = text
        .split(|c: char| c.is_alphabetic() || c == '.')
        .any(|number| number.trim().trim_start_matches('0').len() > MAX_NUMBER_LEN);
    // humantime reads `5M` as five months, but its author probably meant minutes.
    if has_huge_number || text.contains('M') {
        return None;
    }
    humantime::parse_duration(text)
        .ok()
        .filter(|duration| *duration <= MAX_DURATION)
}
