//! The grammar of one field, which expands its text, in upper case, to a list of plain entries.

use std::fmt;
use std::ops::RangeInclusive;

use crate::error::quote;

pub const SECOND: Field = Field::numeric("second", 0..=59);
pub const MINUTE: Field = Field::numeric("minute", 0..=59);
pub const HOUR: Field = Field::numeric("hour", 0..=23);
pub const DAY: Field = Field {
    parse_item: Field::parse_days,
    ..Field::numeric("day", 1..=31)
};
pub const MONTH: Field = Field {
    names: "JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER",
    ..Field::numeric("month", 1..=12)
};
pub const WEEKDAY: Field = Field {
    names: "SUNDAY MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY",
    parse_item: Field::parse_weekdays,
    ..Field::numeric("weekday", 0..=7)
};

/// Schedulers disagree on a later `W` in a month that lacks its day.
const NEAREST_DAYS: RangeInclusive<u8> = 1..=28;
const WEEKS: RangeInclusive<u8> = 1..=5;

/// The entries for one item of a list, or what was expected instead.
type Expansion = Result<Vec<Entry>, String>;

pub struct Field {
    label: &'static str,
    values: RangeInclusive<u8>,
    /// The names of the values, from the first.
    names: &'static str,
    parse_item: fn(&Self, &str) -> Expansion,
}

/// Displays in the syntax of `croner`. Sunday is always 0.
pub enum Entry {
    Value(u8),
    LastDay,
    LastWorkingDay,
    WorkingDayNear(u8),
    NthWeekday { weekday: u8, week: u8 },
    LastWeekday(u8),
}

impl Field {
    const fn numeric(label: &'static str, values: RangeInclusive<u8>) -> Self {
        Self {
            label,
            values,
            names: "",
            parse_item: Self::parse_values,
        }
    }

    pub fn parse(&self, text: &str) -> Result<Vec<Entry>, String> {
        let mut entries = Vec::new();
        for item in text.split(',') {
            let invalid = |reason| format!("invalid {} {}: {reason}", self.label, quote(item));
            entries.extend((self.parse_item)(self, item).map_err(invalid)?);
        }
        Ok(entries)
    }

    /// Reads `*`, a value or a range, each with an optional step.
    fn parse_values(&self, item: &str) -> Expansion {
        let (span, step) = match item.split_once('/') {
            Some((span, step)) => (span, Some(self.step(step)?)),
            None => (item, None),
        };
        let values = match span.split_once('-') {
            _ if span == "*" => self.values.clone(),
            Some((first, last)) => rising(self.value(first)?, self.value(last)?)?,
            None if step.is_some() => self.value(span)?..=*self.values.end(),
            None => self.value(span)?..=self.value(span)?,
        };
        // Some schedulers ignore such a step.
        if step.is_some() && span.contains(char::is_alphabetic) {
            return Err("expected numbers before a step, as in 1/3".into());
        }
        Ok(values.step_by(step.unwrap_or(1).into()).map(Entry::Value).collect())
    }

    fn parse_days(&self, item: &str) -> Expansion {
        let entry = match item.strip_suffix('W') {
            None if item == "L" => Entry::LastDay,
            None => return self.parse_values(item),
            Some("L") => Entry::LastWorkingDay,
            Some(day) => Entry::WorkingDayNear(
                number(day, &NEAREST_DAYS)
                    .ok_or("expected 1W to 28W (for the last working day, write LW)")?,
            ),
        };
        Ok(vec![entry])
    }

    fn parse_weekdays(&self, item: &str) -> Expansion {
        if item.split_once('/').is_some_and(|(_, step)| step.parse::<u8>().is_ok()) {
            return Err(
                "schedulers disagree on a step here (list the days, as in MON,WED,FRI)".into(),
            );
        }
        let weekday = |text| self.value(text).map(|it| it % 7);
        let entry = if let Some((day, week)) = item.split_once('#') {
            Entry::NthWeekday {
                weekday: weekday(day)?,
                week: number(week, &WEEKS)
                    .ok_or("expected #1 to #5 (for the last Friday, write FRIL)")?,
            }
        } else if let Some(day) = item.strip_suffix('L') {
            Entry::LastWeekday(weekday(day)?)
        } else if let Some((first, last)) = item.split_once('-') {
            let first = self.value(first)?;
            let days = match self.named(last) {
                // This is one day in some schedulers, and the whole week in others.
                Some(0) if first == 0 => {
                    return Err("a range must be ascending (write SUN or *)".into());
                }
                Some(0) => first..=7,
                _ => rising(first, self.value(last)?)?,
            };
            return Ok(days.map(|it| Entry::Value(it % 7)).collect());
        } else {
            Entry::Value(weekday(item)?)
        };
        Ok(vec![entry])
    }

    fn value(&self, text: &str) -> Result<u8, String> {
        number(text, &self.values).or_else(|| self.named(text)).ok_or_else(|| {
            let range = format!("expected {} to {}", self.values.start(), self.values.end());
            match self.names.get(..3) {
                Some(name) => format!("{range}, or a name such as {name}"),
                None => range,
            }
        })
    }

    fn named(&self, text: &str) -> Option<u8> {
        let mut names = self.names.split_whitespace().zip(self.values.clone());
        names
            .find(|(name, _)| text == *name || text == &name[..3])
            .map(|(_, value)| value)
    }

    /// A larger step would match only the first value, so that `*/90` ran every 60 minutes.
    fn step(&self, text: &str) -> Result<u8, String> {
        let count = self.values.end() - self.values.start() + 1;
        number(text, &(1..=count)).ok_or_else(|| {
            format!("expected a step of 1 to {count} (for a longer period, use spawn_every)")
        })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Value(value) => write!(f, "{value}"),
            Self::LastDay => f.write_str("L"),
            Self::LastWorkingDay => f.write_str("LW"),
            Self::WorkingDayNear(day) => write!(f, "{day}W"),
            Self::NthWeekday { weekday, week } => write!(f, "{weekday}#{week}"),
            Self::LastWeekday(weekday) => write!(f, "{weekday}L"),
        }
    }
}

/// Unlike `str::parse`, this accepts no sign.
fn number(text: &str, range: &RangeInclusive<u8>) -> Option<u8> {
    text.parse().ok().filter(|it| range.contains(it) && !text.starts_with('+'))
}

fn rising(first: u8, last: u8) -> Result<RangeInclusive<u8>, &'static str> {
    (first <= last)
        .then_some(first..=last)
        .ok_or("a range must be ascending (split it, as in 22-23,0-5 or FRI-SUN,MON)")
}
