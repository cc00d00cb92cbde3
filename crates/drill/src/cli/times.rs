//! The one parser of the times that people type: in flags and in the console.
//!
//! # Invariants
//!
//! - On the command line, a time of day needs its zone, because a wrong guess would restore or rewind to another time.
//!
//! Tested below.

use chrono::{DateTime, Datelike as _};
use meridian_client::now_ms;

use crate::cli::durations::parse_duration;

/// A number of 12 digits or more is refused, because it is a date without dashes, or is in milliseconds.
const SECONDS_END: u64 = 100_000_000_000;
const DAY_MS: u64 = 86_400_000;
/// Later times cannot be printed.
const YEAR_MAX: i32 = 9999;
/// `%#z` is `Z`, or an offset such as `+01:00`, `+0100` or `+01`.
const CLOCK_FORMATS: [&str; 4] = ["%FT%T%.f%#z", "%F %T%.f%#z", "%FT%R%#z", "%F %R%#z"];
const FORMS: &str = "write an age such as 10m or \"2h ago\", a time such as 2026-11-28T07:30:59Z (Z is UTC), \
                     \"2026-11-28 07:30 UTC\" or 2026-11-28T08:30:59+01:00, a date, or whole seconds since 1970";

/// Parses an age, `now`, a time with its zone, a date in UTC, or seconds since the Unix epoch. Returns milliseconds
/// since the Unix epoch.
pub fn parse_time_ms(text: &str) -> Result<u64, String> {
    time_ms(text.trim(), now_ms()).ok_or_else(|| FORMS.to_owned())
}

/// Like [`parse_time_ms`], for the end of a period, where a date includes its whole day.
pub fn parse_end_time_ms(text: &str) -> Result<u64, String> {
    date_ms(text.trim()).map_or_else(|| parse_time_ms(text), |ms| Ok(ms + DAY_MS - 1))
}

/// Like [`parse_time_ms`], for a form that is labelled as UTC. Browsers send no zone.
pub fn parse_form_time_ms(text: &str) -> Result<u64, String> {
    clock_time_ms(&format!("{}Z", text.trim())).map_or_else(|| parse_time_ms(text), Ok)
}

fn time_ms(text: &str, now_ms: u64) -> Option<u64> {
    if let Ok(seconds) = text.parse::<u64>() {
        return if seconds < SECONDS_END { Some(seconds * 1000) } else { None };
    }
    if text == "now" {
        return Some(now_ms);
    }
    if let Ok(age) = parse_duration(text.strip_suffix("ago").unwrap_or(text)) {
        return Some(now_ms.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)));
    }
    date_ms(text).or_else(|| clock_time_ms(text))
}

fn date_ms(text: &str) -> Option<u64> {
    clock_time_ms(&format!("{text}T00:00Z"))
}

/// A date, a time of day with or without seconds, and a zone.
fn clock_time_ms(text: &str) -> Option<u64> {
    let text = text.to_ascii_uppercase().replace("UTC", "Z").replace("GMT", "Z");
    let time =
        CLOCK_FORMATS.iter().find_map(|format| DateTime::parse_from_str(&text, format).ok())?;
    if time.year() > YEAR_MAX {
        return None;
    }
    u64::try_from(time.timestamp_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_written_in_several_ways() {
        let ms = 1_795_851_059_000;
        for text in [
            "2026-11-28T07:30:59Z",
            "2026-11-28T07:30:59+00:00",
            "2026-11-28T08:30:59+01:00",
            "2026-11-28T13:00:59+05:30",
            "2026-11-27T23:30:59-08:00",
            "2026-11-28t07:30:59z",
            "2026-11-28 07:30:59 UTC",
            "2026-11-28 07:30:59+00:00",
            "2026-11-28 09:30:59 +0200",
            "2026-11-28T09:30:59+02",
            "1795851059",
        ] {
            assert_eq!(parse_time_ms(text), Ok(ms), "{text}");
        }
        for text in ["2026-11-28 07:30 UTC", "2026-11-28T07:30Z", "2026-11-28 07:30 GMT"] {
            assert_eq!(parse_time_ms(text), Ok(ms - 59_000), "{text}");
        }
        assert_eq!(parse_time_ms("2026-11-28T07:30:59.250Z"), Ok(ms + 250));
        assert_eq!(parse_time_ms("2026-11-28T08:30:59.250+01:00"), Ok(ms + 250));
    }

    #[test]
    fn an_age_counts_back_from_now() {
        for text in ["10m", "10m ago", "10 minutes ago", "9m60s"] {
            assert_eq!(time_ms(text, 1_000_000), Some(400_000), "{text}");
        }
        assert_eq!(time_ms("2h ago", 7_200_007), Some(7));
        assert_eq!(time_ms("now", 7), Some(7));
    }

    #[test]
    fn a_date_is_its_first_or_last_moment_and_only_a_form_may_omit_the_zone() {
        let day_ms = 1_795_824_000_000;
        assert_eq!(parse_time_ms("2026-11-28"), Ok(day_ms));
        assert_eq!(parse_end_time_ms("2026-11-28"), Ok(day_ms + DAY_MS - 1));
        for text in ["2026-11-28T00:01", "2026-11-28 00:01:00", "2026-11-28 00:01 UTC"] {
            assert_eq!(parse_form_time_ms(text), Ok(day_ms + 60_000), "{text}");
        }
    }

    #[test]
    fn an_invalid_time_is_refused_with_the_valid_forms() {
        for text in [
            "",
            "yesterday",
            "-5m",
            "202701311200",
            "2026-11-28 07:30:59 CET",
            "2026-11-28T07:30:59",
            "2026-02-30",
            "26-11-28",
            "+12026-11-28",
            "2026-11-28T07:30:59Z+01:00",
            "2026-11-28T07:30:59+25:00",
            "1970-01-01T00:30:00+01:00",
            "1795851059000",
            "18446744073709551615",
        ] {
            assert!(parse_time_ms(text).is_err_and(|reason| reason.contains("Z is UTC")), "{text}");
        }
    }
}
