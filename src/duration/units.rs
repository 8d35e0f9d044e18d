//! Durations as a sum of numbers with units, such as `1h 30m`.
//!
//! Settings files depend on this exact syntax, which is that of the unmaintained `humantime` crate. jiff
//! cannot replace it: jiff requires descending units, each at most once, allows a fraction only on the
//! last and not on days, and gives months and years no fixed length.

use std::fmt;
use std::time::Duration;

/// The most characters before or after a decimal point, not counting leading zeros.
const MAX_NUMBER_LEN: usize = 10;

const SECOND: u128 = 1_000_000_000;
const DAY: u128 = 86_400 * SECOND;

struct Unit {
    nanos: u128,
    /// The first is the one that is written.
    names: &'static [&'static str],
    output: Output,
}

/// How a unit is written.
#[derive(Clone, Copy, PartialEq)]
enum Output {
    Symbol,
    /// With an `s` in the plural.
    Word,
    Never,
}

/// In descending order. `M` is no unit, because the author of `5M` could mean minutes or months.
#[rustfmt::skip]
const UNITS: [Unit; 10] = [
    Unit { nanos: DAY * 36_525 / 100, output: Output::Word,   names: &["year", "years", "y", "yr", "yrs"] },
    Unit { nanos: DAY * 3044 / 100,   output: Output::Word,   names: &["month", "months"] },
    Unit { nanos: DAY * 7,            output: Output::Never,  names: &["week", "weeks", "w", "wk", "wks"] },
    Unit { nanos: DAY,                output: Output::Word,   names: &["day", "days", "d"] },
    Unit { nanos: SECOND * 3600,      output: Output::Symbol, names: &["h", "hr", "hrs", "hour", "hours"] },
    Unit { nanos: SECOND * 60,        output: Output::Symbol, names: &["m", "min", "mins", "minute", "minutes"] },
    Unit { nanos: SECOND,             output: Output::Symbol, names: &["s", "sec", "secs", "second", "seconds"] },
    Unit { nanos: 1_000_000,          output: Output::Symbol, names: &["ms", "msec", "millis"] },
    Unit { nanos: 1000,               output: Output::Symbol, names: &["us", "µs", "usec"] },
    Unit { nanos: 1,                  output: Output::Symbol, names: &["ns", "nsec", "nanos"] },
];

/// Displays a duration exactly, from its largest unit down, as in `2days 1h 500ms`.
#[derive(Clone, Copy, Debug)]
pub struct InUnits(pub Duration);

impl fmt::Display for InUnits {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        if self.0.is_zero() {
            return f.write_str("0s");
        }
        let (mut nanos, mut separator) = (self.0.as_nanos(), "");
        for unit in UNITS.iter().filter(|unit| unit.output != Output::Never) {
            let count = nanos / unit.nanos;
            nanos %= unit.nanos;
            if count > 0 {
                let is_plural = count > 1 && unit.output == Output::Word;
                let suffix = if is_plural { "s" } else { "" };
                write!(f, "{separator}{count}{}{suffix}", unit.names[0])?;
                separator = " ";
            }
        }
        Ok(())
    }
}

/// Adds up one or more numbers with units, in any order.
pub fn parse(mut text: &str) -> Option<Duration> {
    let mut nanos = 0u128;
    loop {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic)?);
        text = rest.trim_start_matches(char::is_alphabetic);
        let name = &rest[..rest.len() - text.len()];
        let unit = UNITS.iter().find(|unit| unit.names.contains(&name))?;
        nanos = nanos.checked_add(unit.times(number)?)?;
        if text.trim().is_empty() {
            let seconds = u64::try_from(nanos / SECOND).ok()?;
            return Some(Duration::new(seconds, (nanos % SECOND) as u32));
        }
    }
}

impl Unit {
    /// Returns the nanoseconds in a decimal `number` of this unit, unless they would need rounding.
    fn times(&self, number: &str) -> Option<u128> {
        let number = number.trim();
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let (whole, fraction) = (Digits::parse(whole)?, Digits::parse(fraction)?);
        let (numerator, denominator) = (fraction.value * self.nanos, fraction.scale?);
        numerator
            .is_multiple_of(denominator)
            .then(|| whole.value * self.nanos + numerator / denominator)
    }
}

/// The digits on one side of a decimal point.
struct Digits {
    value: u128,
    /// Ten to the power of their number, unless that overflows.
    scale: Option<u128>,
}

impl Digits {
    /// Unlike `humantime`, refuses whitespace in a number, which would make `1 30m` 130 minutes.
    fn parse(text: &str) -> Option<Self> {
        if text.is_empty() || text.trim_start_matches('0').len() > MAX_NUMBER_LEN {
            return None;
        }
        let (mut value, mut count) = (0, 0);
        for character in text.chars() {
            value = 10 * value + u128::from(character.to_digit(10)?);
            count += 1;
        }
        let scale = 10u128.checked_pow(count);
        Some(Self { value, scale })
    }
}
