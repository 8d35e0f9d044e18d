//! Reads the time of a slot as people write it, and as `date` prints it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::fmt::rfc2822;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use lockwright::cli_support::SlotTime;

const EXPECTED: &str = "expected Unix seconds, a date such as 2027-03-01, or a time such as \
    2027-03-01T03:00+01:00";

/// Longer than any spelling of a time.
const MAX_TEXT_BYTES: usize = 256;
/// The end of the year 9999.
const MAX_SECONDS: u64 = 253_402_300_799;
const YEAR_SECONDS: u64 = 366 * 24 * 60 * 60;

/// A time from the command line.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct SlotDate {
    pub time: SystemTime,
    /// The digits of a compact date, such as 20270301.
    compact: Option<u64>,
    /// Unix seconds with a leading zero, which suggests a part of a date, such as `date +%H`.
    pub is_padded: bool,
}

impl SlotDate {
    /// clap adds the flag and the value to the error.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::parse_at(text, SlotTime::now())
    }

    pub fn at(time: SystemTime) -> Self {
        Self {
            time,
            compact: None,
            is_padded: false,
        }
    }

    /// A stored record can hold a compact date as Unix seconds. Returns the date that the seconds of
    /// `record` spell, if any.
    pub fn misread_as(record: SlotTime, now: SlotTime) -> Option<Self> {
        let seconds = record.0.is_multiple_of(1000).then_some(record.0 / 1000)?;
        let date = Self::parse_at(&seconds.to_string(), now).ok()?;
        date.misreading().map(|_| date)
    }

    /// Returns the time that this date is if its digits are misread as Unix seconds.
    pub fn misreading(&self) -> Option<SystemTime> {
        self.compact.filter(|digits| *digits <= MAX_SECONDS).map(unix_time)
    }

    /// Returns whether both are compact dates of one format, which compare correctly when misread.
    pub fn is_spelled_like(&self, other: &Self) -> bool {
        self.compact.zip(other.compact).is_some_and(|(a, b)| a.ilog10() == b.ilog10())
    }

    pub fn slot_time(&self) -> SlotTime {
        SlotTime::new(self.time).expect("a parsed time is not before 1970")
    }

    fn parse_at(text: &str, now: SlotTime) -> Result<Self, String> {
        let text = text.trim();
        if text.is_empty() {
            return Err(format!("it is empty: {EXPECTED}"));
        }
        if text.len() > MAX_TEXT_BYTES {
            return Err(format!("it is too long: {EXPECTED}"));
        }
        if let Some(seconds) = text.strip_prefix('@') {
            let seconds = seconds.parse().ok().filter(|seconds| *seconds <= MAX_SECONDS);
            let seconds = seconds.ok_or("expected Unix seconds after the @")?;
            return Ok(Self::at(unix_time(seconds)));
        }
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            return parse_number(text, now.since(SlotTime::EPOCH).as_secs());
        }
        system_time(parse_date(text)?).map(Self::at)
    }
}

/// Tells a compact date from Unix seconds, and refuses a number that is plausible as neither.
fn parse_number(digits: &str, now: u64) -> Result<SlotDate, String> {
    let number = digits.parse().unwrap_or(u64::MAX);
    let distance = |date: Timestamp| date.as_second().unsigned_abs().abs_diff(now);
    // Ten digits can be both, and the two readings are years apart except in mid-2034.
    let date = parse_compact(digits)
        .filter(|date| digits.len() != 10 || distance(*date) < number.abs_diff(now));
    if let Some(date) = date {
        return Ok(SlotDate {
            compact: Some(number),
            ..SlotDate::at(system_time(date)?)
        });
    }
    let ambiguous = |format| {
        let time = SlotTime(u128::from(number) * 1000);
        Err(format!(
            "it is not a valid {format}, and as Unix seconds it is {time} \
             (write a date such as 2027-03-01, or @{digits} for Unix seconds)"
        ))
    };
    let is_mistyped_hour = || {
        let new_year = parse_compact(&format!("{}01", &digits[..4]));
        new_year.is_some_and(|date| distance(date) < YEAR_SECONDS)
            && number.abs_diff(now) > YEAR_SECONDS
    };
    match digits.len() {
        6 => ambiguous("YYYYMM"),
        8 => ambiguous("YYYYMMDD"),
        10 if is_mistyped_hour() => ambiguous("YYYYMMDDhh"),
        ..=10 => Ok(SlotDate {
            is_padded: digits.len() > 1 && digits.starts_with('0'),
            ..SlotDate::at(unix_time(number))
        }),
        11 | 12 if number <= MAX_SECONDS => ambiguous("YYYYMMDDhhmm"),
        _ => Err(format!(
            "it is not a valid date, and too large for seconds. Is it in milliseconds? ({EXPECTED})"
        )),
    }
}

/// Reads `YYYYMM[DD[hh[mm[ss]]]]` in this century.
fn parse_compact(digits: &str) -> Option<Timestamp> {
    let text = match digits.len() {
        _ if !digits.starts_with("20") => return None,
        6 => format!("{digits}01"),
        8 => digits.to_owned(),
        10 | 12 | 14 => format!("{}T{}", &digits[..8], &digits[8..]),
        _ => return None,
    };
    parse_iso(&text).ok()
}

fn parse_date(text: &str) -> Result<Timestamp, String> {
    let text = without_redundant_zone(text);
    // That parser also accepts the abbreviations of other zones.
    if let Ok(time) = rfc2822::DateTimeParser::new().parse_timestamp(text)
        && (text.contains(['+', '-']) || text.split_whitespace().any(is_utc))
    {
        return Ok(time);
    }
    let zone = text.split_whitespace().find(|word| {
        word.len() >= 3 && word.bytes().all(|it| it.is_ascii_uppercase()) && !is_utc(word)
    });
    if let Some(zone) = zone {
        return Err(format!(
            "{zone} can stand for several time zones (use an offset, as `date -Iseconds` does)"
        ));
    }
    if text.bytes().take_while(u8::is_ascii_digit).count() < 4 {
        let is_numeric = text.starts_with(|first: char| first.is_ascii_digit());
        return Err(if is_numeric {
            format!(
                "the order of day and month is ambiguous unless the year comes first: {EXPECTED}"
            )
        } else {
            EXPECTED.to_owned()
        });
    }
    parse_iso(&normalize(text)?).map_err(|cause| format!("{cause} ({EXPECTED})"))
}

/// Removes the name of a zone that follows its offset, as in `04:00 +0100 CET`.
fn without_redundant_zone(text: &str) -> &str {
    let Some((rest, zone)) = text.rsplit_once(char::is_whitespace) else {
        return text;
    };
    let rest = rest.trim_end();
    let Some((time, offset)) = rest.rsplit_once(['+', '-']) else {
        return text;
    };
    // Any other hyphen can separate the parts of a date or time.
    let is_sign = rest[time.len()..].starts_with('+') || time.ends_with(' ') || time.contains(':');
    let is_offset = is_sign && offset.bytes().all(|it| it.is_ascii_digit() || it == b':');
    // At least three letters, unlike `PM`. Zones without an abbreviation are named like `+04`.
    let name = zone.trim_start_matches('(');
    let is_name = name.len() >= 3
        && (name.starts_with(|first: char| first.is_ascii_uppercase())
            || (name.starts_with(['+', '-']) && rest[time.len()..].starts_with(name)));
    if is_offset && is_name { rest } else { text }
}

/// Rewrites the usual departures from ISO 8601, such as `2027/03/01_03:00 UTC` and `2027-03`.
fn normalize(text: &str) -> Result<String, String> {
    let mut words = text.split_whitespace();
    let first = words.next().unwrap_or_default();
    let is_extended = first.as_bytes().get(4).is_some_and(|byte| !byte.is_ascii_digit());
    let date_length = if is_extended {
        "2027-03-01".len()
    } else {
        "20270301".len()
    };
    let (date, attached) = first.split_at_checked(date_length).unwrap_or((first, ""));

    let mut date = date.replace(['/', '.', '_'], "-");
    if is_extended && date.len() == "2027-03".len() {
        date += "-01";
    }
    // After a date, `-03` is an hour. An offset needs a time.
    let is_iso = attached.starts_with(['T', 't']);
    let attached = attached.strip_prefix(['T', 't', '_', '-', '/']).unwrap_or(attached);
    let mut words: Vec<_> = [attached].into_iter().chain(words).map(str::to_owned).collect();
    words.retain(|word| !word.is_empty() && !is_utc(word));
    let Some(time) = words.first_mut() else {
        return Ok(date);
    };
    // In `10-15`, the minutes would be read as an offset.
    let is_two_digits = |part: &str| part.len() == 2 && part.bytes().all(|it| it.is_ascii_digit());
    if time.split(['-', '/', '_']).all(is_two_digits) {
        if is_iso && time.len() == "10-15".len() && time.contains('-') {
            return Err(format!(
                "T{time} can be a time, or an hour with an offset (write the time with a colon)"
            ));
        }
        *time = time.replace(['-', '/', '_'], ":");
    }
    Ok(format!("{date}T{}", words.concat()))
}

/// A time without an offset is in UTC, so that hosts in different zones agree.
fn parse_iso(text: &str) -> Result<Timestamp, String> {
    let invalid =
        |_| "it has an unknown form, or its month, day or time is out of range".to_owned();
    let pieces = Pieces::parse(text).map_err(invalid)?;
    if pieces.time_zone_annotation().is_some() && pieces.offset().is_none() {
        return Err("a time zone needs its offset".to_owned());
    }
    let time = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let offset = pieces.to_numeric_offset().unwrap_or(Offset::UTC);
    offset.to_timestamp(time).map_err(invalid)
}

fn is_utc(word: &str) -> bool {
    matches!(word, "UTC" | "GMT")
}

fn system_time(time: Timestamp) -> Result<SystemTime, String> {
    let time = SystemTime::try_from(time).ok().filter(|time| *time >= UNIX_EPOCH);
    time.ok_or_else(|| "expected 1970 or later".to_owned())
}

fn unix_time(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-03-01T03:00:00Z.
    const NOW: SlotTime = SlotTime(1_803_870_000_000);

    fn read(text: &str, now: SlotTime) -> Result<String, String> {
        SlotDate::parse_at(text, now).map(|date| date.slot_time().to_string())
    }

    #[test]
    fn spellings_of_one_time_agree() {
        let midnight = [
            "2027-03-01",
            "20270301",
            "2027-03",
            "202703",
            "2027/03/01",
            "2027_03_01",
            " 2027-03-01\n",
        ];
        for text in midnight {
            assert_eq!(
                read(text, NOW).as_deref(),
                Ok("2027-03-01T00:00:00Z"),
                "{text}"
            );
        }
        for text in [
            "1803870000",
            "@1803870000",
            " 1803870000 ",
            "2027030103",
            "202703010300",
            "20270301030000",
            "20270301T0300",
            "20270301T030000Z",
            "20270301-0300",
            "20270301_030000",
            "2027-03-01T03",
            "2027-03-01-03",
            "2027-03-01-04-15 +0115",
            "2027-03-01 03:00",
            "2027-03-01  03:00:00 UTC",
            "2027-03-01T03:00:00",
            "2027-03-01T03:00:00.000Z",
            "2027-03-01T04+01:00",
            "2027-03-01T04:00:00+01:00",
            "2027-03-01T04:00:00,000000000+01:00",
            "2027-03-01 08:30:00+05:30",
            "2027-02-28 22:00:00 -0500",
            "Mon, 01 Mar 2027 04:00:00 +0100",
            "Mon, 01 Mar 2027 04:00:00 +0100 CET",
            "Mon, 01 Mar 2027 04:00:00 +0100 (CET)",
            "Mon, 01 Mar 2027 03:00:00 GMT",
            "Mon, 01 Mar 2027 03:00:00 UTC",
            "2027/03/01/03",
            "2027/03/01/03/00",
            "2027_03_01_03_00_00",
            "2027-03-01 04:00:00 +0100 CET",
            "2027-03-01 07:00:00 +0400 +04",
            "2027-02-28T21:00-06:00 CST",
            "2027-03-01T04+01:00 Europe/Berlin",
        ] {
            assert_eq!(
                read(text, NOW).as_deref(),
                Ok("2027-03-01T03:00:00Z"),
                "{text}"
            );
        }
    }

    #[test]
    fn minutes_after_a_hyphen_are_no_offset() {
        for text in [
            "2027-03-01-10-15",
            "2027-03-01_10-15",
            "2027-03-01 10-15",
            "2027-03-01T10-15-00",
            "20270301-10-15",
        ] {
            assert_eq!(
                read(text, NOW).as_deref(),
                Ok("2027-03-01T10:15:00Z"),
                "{text}"
            );
        }
    }

    #[test]
    fn refusal_names_the_cause() {
        for (text, cause) in [
            (" ", "empty"),
            ("tomorrow", "expected Unix seconds"),
            ("01/03/2027", "order of day and month"),
            ("27-03-01", "order of day and month"),
            ("01032027", "not a valid YYYYMMDD,"),
            ("20270230", "not a valid YYYYMMDD,"),
            ("270301", "not a valid YYYYMM,"),
            ("2027030125", "not a valid YYYYMMDDhh,"),
            ("202713010300", "not a valid YYYYMMDDhhmm,"),
            ("1803870000000", "milliseconds"),
            ("99999999999999999999999", "milliseconds"),
            ("@1803870000000", "after the @"),
            ("2027-02-30", "day"),
            ("2027-03-01 03:00 CST", "several time zones"),
            ("2027-03-01-03 CST", "several time zones"),
            ("20270301-0300 CST", "several time zones"),
            ("Mon, 01 Mar 2027 03:00:00 CST", "several time zones"),
            ("2027-03-01 03:00 +0100 PM", "unknown form"),
            ("2027-03-01 03:00 +0100 +02", "unknown form"),
            ("Mon Mar  1 03:00:00 IST 2027", "several time zones"),
            ("2027-03-01T03:00[Europe/Berlin]", "needs its offset"),
            ("2027-03-01T10-15", "or an hour with an offset"),
            ("1969-12-31", "1970 or later"),
            ("2027-03-0ü", "expected Unix seconds"),
        ] {
            let error = read(text, NOW).expect_err(text);
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn current_unix_time_is_never_taken_for_a_date() {
        // From 2033 to 2036, Unix seconds start with the digits of a year.
        for seconds in (1_990_000_000..2_110_000_000).step_by(997) {
            let date =
                SlotDate::parse_at(&seconds.to_string(), SlotTime(u128::from(seconds) * 1000));
            assert_eq!(date, Ok(SlotDate::at(unix_time(seconds))));
        }
    }

    #[test]
    fn misread_record_reveals_its_date() {
        let meant = |seconds: u128| {
            SlotDate::misread_as(SlotTime(seconds * 1000), NOW).map(|date| date.slot_time())
        };
        assert_eq!([meant(2027030103), meant(202703010300)], [Some(NOW); 2]);
        assert_eq!(
            [meant(0), meant(NOW.0 / 1000), meant(20270301030000)],
            [None; 3]
        );
    }
}
