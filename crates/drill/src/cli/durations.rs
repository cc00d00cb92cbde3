//! The one parser of the durations that people type: in flags, in scenario files and in the console.

use std::time::Duration;

use meridian_client::readable::excerpt;
use meridian_control::rpo_limit::RpoLimit;

/// A thousand years. Adding a much longer duration to the current time would overflow.
const SECONDS_MAX: f64 = 1000.0 * 365.0 * 86_400.0;

/// The spellings of each unit, and its length in seconds.
const UNITS: [(&[&str], f64); 7] = [
    (&["us"], 1e-6),
    (&["ms"], 1e-3),
    (&["s", "sec", "secs", "second", "seconds"], 1.0),
    (&["m", "min", "mins", "minute", "minutes"], 60.0),
    (&["h", "hour", "hours"], 3600.0),
    (&["d", "day", "days"], 86_400.0),
    (&["w", "week", "weeks"], 604_800.0),
];

/// Parses a duration such as `60ms`, `1.5s`, `10 s`, `1m30s`, `2 hours`, `7d` or `0`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let trimmed = text.trim();
    if trimmed == "0" {
        return Ok(Duration::ZERO);
    }
    let seconds = term_seconds(trimmed).or_else(|| sum_seconds(trimmed));
    let problem = match seconds {
        Some(seconds) if seconds <= SECONDS_MAX => return Ok(Duration::from_secs_f64(seconds)),
        Some(_) => "is longer than 1,000 years",
        None => "is not a duration",
    };
    Err(format!("{} {problem}; write 60ms, 5s, 2m, 1h30m or 7d", excerpt(text)))
}

/// One number with its unit.
fn term_seconds(text: &str) -> Option<f64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit = &text[number.len()..];
    let (_, seconds) = UNITS.iter().find(|(spellings, _)| spellings.contains(&unit))?;
    let value: f64 = number.trim().parse().ok()?;
    (value >= 0.0).then_some(value * seconds)
}

/// Several terms, each of which ends with the letters of its unit.
fn sum_seconds(text: &str) -> Option<f64> {
    let mut rest = text;
    let mut sum = 0.0;
    loop {
        let from_unit = rest.trim_start_matches(|it: char| !it.is_alphabetic());
        let after = from_unit.trim_start_matches(char::is_alphabetic);
        sum += term_seconds(&rest[..rest.len() - after.len()])?;
        if after.is_empty() {
            return Some(sum);
        }
        rest = after;
    }
}

pub fn rpo_limit(text: &str) -> Result<RpoLimit, String> {
    RpoLimit::try_from(parse_duration(text)?).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_have_units() {
        assert_eq!(parse_duration("60ms").unwrap(), Duration::from_millis(60));
        assert_eq!(parse_duration("1.5s").unwrap(), Duration::from_millis(1500));
        assert_eq!(parse_duration("2m").unwrap(), Duration::from_secs(120));
        assert_eq!(parse_duration("0").unwrap(), Duration::ZERO);
        for text in ["1m30s", "1m 30s", "90 s", "1.5 minutes", "9e1s", "+90s"] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(90)), "{text}");
        }
        for bad in ["", "60", "ms", "-1s", "1m-30s", "1m30", "1M", "1 fortnight", "1e19s", "1e99d"]
        {
            assert!(parse_duration(bad).is_err_and(|reason| reason.contains("5s")), "{bad}");
        }
    }
}
