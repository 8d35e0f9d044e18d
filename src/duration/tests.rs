//! Compares durations and times as text with `humantime`, whose syntax settings files depend on.

use std::time::Duration;

use fastrand::Rng;
use humantime::DurationError;
use serde_json::json;

use super::{InUnits, MAX_DURATION, MAX_TEXT_LEN, expected, parse};
use crate::Config;

const CASES: usize = 50_000;
const UNITS: &str = "ns nsec nanos us usec µs ms msec millis s sec secs second seconds m min mins minute \
    minutes h hr hrs hour hours d day days w wk wks week weeks month months y yr yrs year years";
const SPACES: [&str; 8] = ["", "", "", "", " ", "  ", "\t", "\u{a0}"];
const NOISE: [&str; 14] = [
    " ", ".", "+", "-", ",", "_", "0", "7", "s", "M", "S", "μ", "é", "٣",
];

fn seeded() -> Rng {
    let seed = std::env::var("LOCKWRIGHT_SEED").map_or(0, |it| it.parse().unwrap());
    println!("LOCKWRIGHT_SEED={seed}");
    Rng::with_seed(seed)
}

#[derive(Debug)]
enum Reference {
    Accepted(Duration),
    Rejected,
    /// `humantime` refuses some exact fractions, such as `0.001h` and `1.0ns`. They may be accepted.
    Unrepresentable,
}

/// `humantime`, with the limits and the leading `+` of the library's syntax.
fn reference(text: &str) -> Reference {
    let text = text.trim();
    let mut text = text.strip_prefix('+').unwrap_or(text).to_owned();
    if text.len() > MAX_TEXT_LEN {
        return Reference::Rejected;
    }
    if !text.is_empty() && text.chars().all(|c| c.is_ascii_digit() || c == '.') {
        text = format!("0{text}s");
    }
    let has_huge_number = text
        .split(|c: char| c.is_alphabetic() || c == '.')
        .any(|number| number.trim().trim_start_matches('0').len() > 10);
    let words = Vec::from_iter(text.split_whitespace());
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let has_split_number = words
        .windows(2)
        .any(|it| it[0].ends_with(is_numeric) && it[1].starts_with(is_numeric));
    if has_huge_number || has_split_number || text.contains('M') {
        return Reference::Rejected;
    }
    match humantime::parse_duration(&text) {
        Ok(duration) if duration <= MAX_DURATION => Reference::Accepted(duration),
        Err(DurationError::NumberOverflow) if text.contains('.') => Reference::Unrepresentable,
        _ => Reference::Rejected,
    }
}

fn digits(rng: &mut Rng) -> String {
    let zeros = rng.choice([0, 0, 0, 0, 1, 2, 9, 45]).unwrap();
    let count = rng.choice([1, 1, 1, 2, 2, 3, 6, 10, 11]).unwrap();
    "0".repeat(zeros) + &String::from_iter((0..count).map(|_| rng.digit(10)))
}

/// Returns a text that is valid, or nearly so.
fn text(rng: &mut Rng, units: &[&str]) -> String {
    let mut text = String::new();
    for _ in 0..rng.choice([0, 1, 1, 1, 1, 2, 2, 3, 5]).unwrap() {
        text += &digits(rng);
        if rng.u8(..4) == 0 {
            text += ".";
            text += &digits(rng);
        }
        text += rng.choice(SPACES).unwrap();
        if rng.u8(..10) > 0 {
            text += rng.choice(units).unwrap();
        }
        text += rng.choice(SPACES).unwrap();
    }
    while rng.u8(..4) == 0 {
        let offsets = (0..=text.len()).filter(|offset| text.is_char_boundary(*offset));
        let offset = rng.choice(Vec::from_iter(offsets)).unwrap();
        text.insert_str(offset, rng.choice(NOISE).unwrap());
    }
    text
}

/// Returns a duration of any magnitude, which is often a whole number of some unit.
fn duration(rng: &mut Rng) -> Duration {
    let seconds = rng.u64(..) >> rng.u32(..64);
    let step = rng.choice([1, 1, 60, 3600, 86_400, 2_630_016, 31_557_600]).unwrap();
    let nanos = rng.u32(..1_000_000_000);
    let nano_step = rng.choice([1, 1000, 1_000_000, 1_000_000_000]).unwrap();
    Duration::new(seconds - seconds % step, nanos - nanos % nano_step)
}

#[test]
fn every_text_keeps_its_value_or_stays_invalid() {
    let (mut rng, units) = (seeded(), Vec::from_iter(UNITS.split(' ')));
    let (mut accepted, mut rejected) = (0, 0);
    for _ in 0..CASES {
        let text = text(&mut rng, &units);
        let parsed = parse(&text);
        match reference(&text) {
            Reference::Accepted(duration) => {
                assert_eq!(parsed, Some(duration), "{text:?}");
                accepted += 1;
            }
            Reference::Rejected => {
                assert_eq!(parsed, None, "{text:?}");
                rejected += 1;
            }
            Reference::Unrepresentable => {}
        }
    }
    println!("{accepted} accepted, {rejected} rejected");
    assert!(accepted > CASES / 5 && rejected > CASES / 5);
}

#[test]
fn space_in_a_number_is_refused() {
    for text in [
        "1 30m",
        "1h 3 0m",
        "1.2 5s",
        "1\u{a0}000ms",
        "1 30",
        "1. 5s",
        "1 .5s",
    ] {
        assert_eq!(parse(text), None, "{text}");
        assert!(expected(text).contains("no space"), "{text}");
    }
    assert_eq!(parse("1 h 30 m"), Some(Duration::from_secs(5400)));
    assert_eq!(parse("1m 1.5 s"), Some(Duration::from_millis(61_500)));
}

#[test]
fn other_errors_do_not_mention_spaces() {
    for text in ["1h30", "1,5h", "1:30", "1h 30", " 5 parsecs ", ""] {
        assert_eq!(parse(text), None, "{text}");
        assert!(!expected(text).contains("space"), "{text}");
    }
}

#[test]
fn fraction_must_be_exact() {
    assert_eq!(parse("0.001h"), Some(Duration::from_millis(3600)));
    assert_eq!(parse("1.0ns"), Some(Duration::from_nanos(1)));
    for text in ["0.5ns", "1.0000000001s", "0.0001us"] {
        assert_eq!(parse(text), None, "{text}");
    }
}

#[test]
fn serialized_settings_keep_their_text() {
    let mut rng = seeded();
    let random = (0..CASES).map(|_| duration(&mut rng));
    for duration in [Duration::ZERO, Duration::MAX].into_iter().chain(random) {
        let expected = humantime::format_duration(duration).to_string();
        assert_eq!(InUnits(duration).to_string(), expected);
        if duration <= MAX_DURATION {
            assert_eq!(parse(&expected), Some(duration), "{expected}");
        }
        let mut config = Config::new("memory://");
        (config.lease, config.unavailable_after) = (Some(duration), Some(duration));
        let settings = serde_json::to_value(config).unwrap();
        assert_eq!(settings["lease"], expected);
        assert_eq!(settings["unavailable_after"], expected);
    }
    let unset = serde_json::to_value(Config::new("memory://")).unwrap();
    assert_eq!(unset.get("lease"), Some(&json!(null)));
}

/// Only the CLI's build exports the type.
#[cfg(feature = "cli")]
#[test]
fn slot_times_keep_their_text() {
    use std::time::UNIX_EPOCH;

    use crate::jobs::SlotTime;

    const YEAR_10000: u64 = 253_402_300_800;
    let mut rng = seeded();
    // These include 2000, which is a leap year, and 2100, which is not.
    let midnights = (1..CASES as u64).flat_map(|day| [86_400 * day - 1, 86_400 * day]);
    let random = (0..CASES).map(|_| rng.u64(..YEAR_10000));
    for seconds in [0, YEAR_10000 - 1].into_iter().chain(midnights).chain(random) {
        let expected = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds));
        let time = SlotTime(u128::from(seconds) * 1000 + 999);
        assert_eq!(time.to_string(), expected.to_string());
    }
}
