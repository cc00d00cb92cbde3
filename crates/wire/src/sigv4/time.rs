//! The timestamp format of signatures: `20150830T123600Z`.

use chrono::{DateTime, Datelike, NaiveDate, NaiveTime, Utc};

/// Reads `YYYYMMDDTHHMMSSZ` into seconds since the epoch.
pub fn parse_time(text: &str) -> Option<u64> {
    let (day, time) = text.strip_suffix('Z')?.split_once('T')?;
    if day.len() != 8 || time.len() != 6 {
        return None;
    }
    let number = |text: Option<&str>| -> Option<u32> {
        let text = text?;
        if text.bytes().all(|b| b.is_ascii_digit()) { text.parse().ok() } else { None }
    };
    let year = number(day.get(..4))?;
    let month = number(day.get(4..6))?;
    let date = number(day.get(6..))?;
    let hour = number(time.get(..2))?;
    let minute = number(time.get(2..4))?;
    let second = number(time.get(4..))?;
    let midnight =
        NaiveDate::from_ymd_opt(year.try_into().ok()?, month, date)?.and_time(NaiveTime::MIN);
    let midnight = u64::try_from(midnight.and_utc().timestamp()).ok()?;
    if hour > 23 || minute > 59 || second > 60 {
        return None;
    }
    Some(midnight + u64::from(hour * 3600 + minute * 60 + second))
}

/// Writes seconds since the epoch as `YYYYMMDDTHHMMSSZ`.
pub fn format_time(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|seconds| DateTime::from_timestamp(seconds, 0));
    let time = time.unwrap_or(DateTime::<Utc>::MAX_UTC);
    // `%Y` would put a sign before a year of five digits.
    format!("{}{}", time.year(), time.format("%m%dT%H%M%SZ"))
}
