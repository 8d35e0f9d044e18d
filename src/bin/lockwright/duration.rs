//! Parses and formats durations.

use std::time::Duration;

use lockwright::cli_support::{expected_duration, parse_duration};

/// Parses the library's syntax. clap adds the flag and the value to the error.
pub fn parse(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text).ok_or_else(|| expected_duration(text))
}

/// Formats the two largest units, such as `4m 13s`.
pub fn format(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => "<1s".to_owned(),
        1..60 => format!("{seconds}s"),
        60..3600 => format!("{}m {:02}s", seconds / 60, seconds % 60),
        3600..86400 => format!("{}h {:02}m", seconds / 3600, seconds / 60 % 60),
        _ => format!("{}d {:02}h", seconds / 86400, seconds / 3600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bare_number_defaults_to_seconds() {
        for (text, millis) in [("0", 0), ("5", 5000), (".007", 7), ("1h30m", 5_400_000)] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)));
        }
        for text in ["", ".", "1h30", "1.2.3", "-1", "18446744073709551615"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
