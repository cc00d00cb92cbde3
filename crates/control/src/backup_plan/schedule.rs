//! Cron schedules, in UTC.
//!
//! Schedules are stored as text and parsed again during replay, so every accepted spelling keeps its meaning. Cron
//! libraries read some of them differently, such as `*/2` beside a weekday, or `mon/2`.
//!
//! Tested below.

use chrono::{DateTime, Datelike};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

const MINUTE_MS: u64 = 60_000;
const DAY_MINUTES: u64 = 24 * 60;
/// February 29 recurs within eight years.
const SEARCHED_DAYS: usize = 8 * 366;
const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
const ALIASES: [(&str, &str); 5] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
];

/// The five fields of a crontab entry. Each is a bit set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Schedule {
    text: String,
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// As in cron, a day matches by its number or by its weekday if neither field begins with `*`.
    matches_either: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{text}` is not a schedule: {reason}; write MINUTE HOUR DAY MONTH WEEKDAY in UTC, such as \"0 3 * * *\""
)]
pub struct InvalidSchedule {
    text: String,
    reason: String,
}

fn field(
    name: &str,
    text: &str,
    range: RangeInclusive<u64>,
    names: &[&str],
) -> Result<u64, String> {
    let min = *range.start();
    let max = *range.end();
    let value = |text: &str| {
        let named = (min..).zip(names).find(|(_, name)| name.eq_ignore_ascii_case(text));
        named.map(|(value, _)| value).or(text.parse().ok()).filter(|value| range.contains(value))
    };
    let part = |part: &str| {
        let (span, step) =
            part.split_once('/').map_or((part, None), |(span, step)| (span, Some(step)));
        let (first, last) = match span.split_once('-') {
            _ if span == "*" => (min, max),
            Some((first, last)) => (value(first)?, value(last)?),
            None => (value(span)?, if step.is_some() { max } else { value(span)? }),
        };
        let step = step.map_or(Ok(1), str::parse::<usize>).ok().filter(|step| *step > 0)?;
        (first <= last).then(|| (first..=last).step_by(step).fold(0, |bits, bit| bits | 1 << bit))
    };
    let bits = text.split(',').try_fold(0, |bits: u64, one| Some(bits | part(one)?));
    bits.ok_or_else(|| format!("the {name} `{text}` must consist of values from {min} to {max}"))
}

fn has(bits: u64, value: impl Into<u64>) -> bool {
    bits >> value.into() & 1 == 1
}

impl Schedule {
    fn parse(text: &str) -> Result<Self, String> {
        let expanded = ALIASES.iter().find(|(alias, _)| *alias == text).map_or(text, |(_, it)| it);
        let fields: Vec<&str> = expanded.split_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = fields[..] else {
            return Err(format!("it has {} fields instead of 5", fields.len()));
        };
        let weekday_bits = field("weekday", weekdays, 0..=7, &WEEKDAYS)?;
        let schedule = Schedule {
            text: text.to_owned(),
            minutes: field("minute", minutes, 0..=59, &[])?,
            hours: field("hour", hours, 0..=23, &[])?,
            days: field("day", days, 1..=31, &[])?,
            months: field("month", months, 1..=12, &MONTHS)?,
            // Both 0 and 7 are Sunday.
            weekdays: weekday_bits | weekday_bits >> 7,
            matches_either: !days.starts_with('*') && !weekdays.starts_with('*'),
        };
        let reference_ms = 20_000 * DAY_MINUTES * MINUTE_MS;
        schedule.latest(reference_ms).ok_or("no such date exists")?;
        Ok(schedule)
    }

    fn runs_on(&self, day: u64) -> bool {
        let seconds = i64::try_from(day * DAY_MINUTES * 60).ok();
        let Some(date) = seconds.and_then(|it| DateTime::from_timestamp(it, 0)) else {
            return false;
        };
        let by_day = has(self.days, date.day());
        let by_weekday = has(self.weekdays, date.weekday().num_days_from_sunday());
        has(self.months, date.month())
            && if self.matches_either { by_day || by_weekday } else { by_day && by_weekday }
    }

    /// The latest scheduled time at or before a time, both in ms since the Unix epoch.
    pub fn latest(&self, at_ms: u64) -> Option<u64> {
        let now = at_ms / MINUTE_MS;
        let days =
            (0..=now / DAY_MINUTES).rev().take(SEARCHED_DAYS).filter(|day| self.runs_on(*day));
        let hours = days.flat_map(|day| {
            (0..24)
                .rev()
                .filter(|hour| has(self.hours, *hour))
                .map(move |hour: u64| day * 24 + hour)
        });
        let mut minutes = hours.filter(|hour| hour * 60 <= now).flat_map(|hour| {
            (0..60)
                .rev()
                .filter(|minute| has(self.minutes, *minute))
                .map(move |it: u64| hour * 60 + it)
        });
        minutes.find(|minute| *minute <= now).map(|minute| minute * MINUTE_MS)
    }

    /// The first scheduled time after a time, both in ms since the Unix epoch.
    pub fn next_after(&self, at_ms: u64) -> Option<u64> {
        let now = at_ms / MINUTE_MS;
        let days = (now / DAY_MINUTES..).take(SEARCHED_DAYS).filter(|day| self.runs_on(*day));
        let mut minutes = days.flat_map(|day| day * DAY_MINUTES..(day + 1) * DAY_MINUTES);
        let is_scheduled =
            |minute: u64| has(self.hours, minute / 60 % 24) && has(self.minutes, minute % 60);
        minutes.find(|it| *it > now && is_scheduled(*it)).map(|minute| minute * MINUTE_MS)
    }
}

impl TryFrom<String> for Schedule {
    type Error = InvalidSchedule;

    fn try_from(text: String) -> Result<Self, InvalidSchedule> {
        Schedule::parse(text.trim()).map_err(|reason| InvalidSchedule { text, reason })
    }
}

impl From<Schedule> for String {
    fn from(schedule: Schedule) -> String {
        schedule.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::iso_label;

    #[test]
    fn the_next_time_is_the_first_later_one() {
        for text in ["*/7 * * * *", "30 3 * * *", "0 0 29 feb *", "@weekly"] {
            let schedule = Schedule::try_from(text.to_owned()).unwrap();
            let last_ms = schedule.latest(1_800_000_000_000).unwrap();
            let next_ms = schedule.next_after(last_ms).unwrap();
            assert_eq!(schedule.latest(next_ms), Some(next_ms), "{text}");
            assert_eq!(schedule.latest(next_ms - 1), Some(last_ms), "{text}");
        }
    }

    #[test]
    fn every_spelling_keeps_its_next_run_and_its_stored_form() {
        // Saturday, 2026-11-28 07:30:59.
        let now_ms = 1_795_851_059_000;
        for (text, expected) in [
            ("* * * * *", "2026-11-28T07:31"),
            ("30 7 * * *", "2026-11-29T07:30"),
            ("5/20 7 * * *", "2026-11-28T07:45"),
            ("*/70000 * * * *", "2026-11-28T08:00"),
            ("0 3 * * 7", "2026-11-29T03:00"),
            ("0 3 * * mon-fri", "2026-11-30T03:00"),
            ("0 3 * * mon/2", "2026-11-29T03:00"),
            ("0 3 1 * mon", "2026-11-30T03:00"),
            ("0 3 1 * +1", "2026-11-30T03:00"),
            ("0 3 1 * fri", "2026-12-01T03:00"),
            ("0 3 */2 * mon", "2026-12-07T03:00"),
            ("0 0 31 * *", "2026-12-31T00:00"),
            ("0 0 29 FEB *", "2028-02-29T00:00"),
            ("0 0 30 2 mon", "2027-02-01T00:00"),
            ("@monthly", "2026-12-01T00:00"),
        ] {
            let schedule = Schedule::try_from(text.to_owned()).unwrap();
            let next_ms = schedule.next_after(now_ms).unwrap();
            assert_eq!(iso_label(next_ms), format!("{expected}:00.000"), "{text}");
            assert_eq!(String::from(schedule), text);
        }
    }

    #[test]
    fn the_latest_run_follows_the_rules_of_cron() {
        // Saturday, 2026-11-28 07:30:59.
        let now_ms = 1_795_851_059_000;
        for (text, expected) in [
            ("* * * * *", "2026-11-28T07:30"),
            ("30 7 * * *", "2026-11-28T07:30"),
            ("31 7 * * *", "2026-11-27T07:31"),
            ("*/20 1-5,9 * * *", "2026-11-28T05:40"),
            ("5/20 7 * * *", "2026-11-28T07:25"),
            ("0 3 * * SUN", "2026-11-22T03:00"),
            ("0 3 * * 7", "2026-11-22T03:00"),
            ("0 3 * * mon-fri", "2026-11-27T03:00"),
            ("0 3 25 * sun", "2026-11-25T03:00"),
            ("0 3 */2 * sun", "2026-11-15T03:00"),
            ("0 0 31 * *", "2026-10-31T00:00"),
            ("0 0 29 feb *", "2024-02-29T00:00"),
            (" @yearly ", "2026-01-01T00:00"),
        ] {
            let latest = Schedule::try_from(text.to_owned()).unwrap().latest(now_ms).unwrap();
            assert_eq!(iso_label(latest), format!("{expected}:00.000"), "{text}");
        }
    }

    #[test]
    fn an_invalid_schedule_names_its_field() {
        for (text, reason) in [
            ("", "0 fields"),
            ("0 0 3 * * ?", "6 fields"),
            ("60 * * * *", "the minute `60`"),
            ("* 5-2 * * *", "the hour `5-2`"),
            ("*/0 * * * *", "the minute"),
            ("1, * * * *", "the minute"),
            ("0 0 0 * *", "the day `0`"),
            ("0 0 * * sunday", "the weekday"),
            ("0 0 L * *", "the day `L`"),
            ("0 0 * * fri#2", "the weekday"),
            ("0 0 30 2 *", "no such date"),
        ] {
            let error = Schedule::try_from(text.to_owned()).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
