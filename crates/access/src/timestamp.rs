//! Parses the timestamps in policies: ISO 8601, or seconds since the Unix epoch.

use chrono::{NaiveDate, NaiveTime};

const DAY_MS: i64 = 86_400_000;

/// Parses a year, a month, a date, a date with a time and zone, or a number of seconds. Returns ms since the Unix
/// epoch.
pub fn parse(text: &str) -> Option<i64> {
    let is_year = text.len() == 4;
    if !is_year && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse::<i64>().ok()?.checked_mul(1000);
    }
    let (date, time) = text.split_once('T').map_or((text, None), |(date, time)| (date, Some(time)));
    let mut parts = date.split('-');
    let year = number(parts.next()?, 4)?;
    let month = parts.next().map_or(Some(1), |part| number(part, 2))?;
    let day = parts.next().map_or(Some(1), |part| number(part, 2))?;
    if parts.next().is_some() || !(1..=31).contains(&day) {
        return None;
    }
    // Stored policies may name a day that the month lacks, which overflows into the next month.
    let midnight = month_start_ms(year, month)? + (day - 1) * DAY_MS;
    match time {
        None => Some(midnight),
        Some(time) if date.len() == 10 => Some(midnight + time_of_day_ms(time)?),
        Some(_) => None,
    }
}

/// Parses `23:46`, `23:46:10` or `23:46:10.107`, followed by `Z` or an offset such as `+01:00`. Returns ms since
/// midnight UTC.
fn time_of_day_ms(text: &str) -> Option<i64> {
    let (clock, zone) = text.split_at_checked(text.find(['Z', '+', '-'])?)?;
    let to_utc_minutes = match zone.split_at_checked(1)? {
        ("Z", "") => 0,
        (sign, offset) if sign != "Z" => {
            let (hours, minutes) = offset.split_once(':')?;
            let minutes = number(hours, 2)? * 60 + number(minutes, 2)?;
            if sign == "+" { -minutes } else { minutes }
        }
        _ => return None,
    };
    let mut parts = clock.split(':');
    let hours = number(parts.next()?, 2)?;
    let minutes = number(parts.next()?, 2)?;
    let (seconds, millis) = match parts.next() {
        None => (0, 0),
        Some(part) => {
            let (seconds, fraction) = part.split_once('.').unwrap_or((part, "0"));
            let digits: String = fraction.chars().chain("00".chars()).take(3).collect();
            (number(seconds, 2)?, number(&digits, 3)?)
        }
    };
    if parts.next().is_some() || hours > 24 || minutes > 59 || seconds > 60 {
        return None;
    }
    Some(((hours * 60 + minutes + to_utc_minutes) * 60 + seconds) * 1000 + millis)
}

/// Parses a number with exactly `digits` digits.
fn number(text: &str, digits: usize) -> Option<i64> {
    let is_valid = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_valid { text.parse().ok() } else { None }
}

/// The start of a month, in ms since the Unix epoch.
fn month_start_ms(year: i64, month: i64) -> Option<i64> {
    let first = NaiveDate::from_ymd_opt(year.try_into().ok()?, month.try_into().ok()?, 1)?;
    Some(first.and_time(NaiveTime::MIN).and_utc().timestamp_millis())
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn times_are_read_in_each_of_their_forms() {
        for (text, ms) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2026-02-02T02:40:00.123Z", 1_770_000_000_123),
            ("2026-02-02T03:40:00.1+01:00", 1_770_000_000_100),
            ("2026-02-01T21:40-05:00", 1_770_000_000_000),
            ("1770000000", 1_770_000_000_000),
            ("2000", 946_684_800_000),
            ("2000-03", 951_868_800_000),
            ("2000-02-29", 951_782_400_000),
            ("2000-02-30", 951_868_800_000),
            ("0000", -62_167_219_200_000),
        ] {
            assert_eq!(parse(text), Some(ms), "{text}");
        }
        for wrong in ["", "x", "2026-13", "2026-01-01T", "2026-01-01T1:00Z", "2026-01T10:00Z"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
