//! Formats millisecond timestamps as dates. This module reads no clock.

use chrono::{DateTime, Datelike, Utc};

/// The Gregorian calendar repeats every 400 years, including its weekdays.
const CYCLE_YEARS: u64 = 400;
const CYCLE_MS: u64 = 146_097 * 86_400_000;

/// `2015-05-20T23:46:10.107`, the form of DynamoDB's stream labels, in UTC.
pub fn iso_label(ms: u64) -> String {
    let (year, time) = year_and_time(ms);
    format!("{year}-{}", time.format("%m-%dT%H:%M:%S%.3f"))
}

/// `Friday, October 9, 2026 at 12:21:34 AM`, the form of times in DynamoDB's messages, in UTC.
pub fn long_date(ms: u64) -> String {
    let (year, time) = year_and_time(ms);
    format!("{}, {year} at {}", time.format("%A, %B %-d"), time.format("%-I:%M:%S %p"))
}

/// The year of `ms`, and the same date and time in the first cycle after 1970. A `u64` exceeds the range of `chrono`.
fn year_and_time(ms: u64) -> (u64, DateTime<Utc>) {
    let time = DateTime::from_timestamp_millis((ms % CYCLE_MS).cast_signed());
    let time = time.expect("one cycle is within the range of chrono");
    (u64::from(time.year().unsigned_abs()) + ms / CYCLE_MS * CYCLE_YEARS, time)
}

#[cfg(test)]
mod tests {
    use super::{iso_label, long_date};

    #[test]
    fn long_dates_name_day_and_month() {
        assert_eq!(long_date(0), "Thursday, January 1, 1970 at 12:00:00 AM");
        assert_eq!(long_date(951_827_696_000), "Tuesday, February 29, 2000 at 12:34:56 PM");
        assert_eq!(long_date(1_432_165_570_107), "Wednesday, May 20, 2015 at 11:46:10 PM");
    }

    #[test]
    fn labels_are_utc_dates() {
        assert_eq!(iso_label(0), "1970-01-01T00:00:00.000");
        assert_eq!(iso_label(1_432_165_570_107), "2015-05-20T23:46:10.107");
        assert_eq!(iso_label(951_782_400_000), "2000-02-29T00:00:00.000");
        assert_eq!(iso_label(4_107_542_399_999), "2100-02-28T23:59:59.999");
        assert_eq!(iso_label(253_402_300_800_000), "10000-01-01T00:00:00.000");
        assert_eq!(iso_label(u64::MAX).len(), "584554049-00-00T00:00:00.000".len());
    }
}
