//! The one parser of the durations that people type: in flags, in scenario files and in the console.

use std::time::Duration;

use meridian_client::readable::excerpt;
use meridian_control::rpo_limit::RpoLimit;

/// A thousand years. Adding a much longer duration to the current time would overflow.
const DURATION_MAX: Duration = Duration::from_hours(1000 * 365 * 24);
/// With more digits, the terms can add up to exactly 2^64 seconds, at which humantime panics.
const DIGITS_MAX: usize = 11;

/// Parses a duration such as `60ms`, `1.5s`, `10 s`, `1m30s`, `2 hours`, `7d` or `0`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let refusal =
        |problem: &str| format!("{} {problem}; write 60ms, 5s, 2m, 1h30m or 7d", excerpt(text));
    if text.matches(char::is_numeric).count() > DIGITS_MAX {
        return Err(refusal("has too many digits"));
    }
    if has_space_inside_number(text) {
        return Err(refusal("has a space inside a number"));
    }
    match humantime::parse_duration(text.trim()) {
        // humantime reads `10M` as ten months, although its author may mean minutes.
        Ok(_) if text.contains('M') => Err(refusal("has the ambiguous unit M")),
        Ok(duration) if duration > DURATION_MAX => Err(refusal("is longer than 1,000 years")),
        Ok(duration) => Ok(duration),
        Err(_) => Err(refusal("is not a duration")),
    }
}

/// humantime ignores such a space, and would read `1 5m` as 15 minutes.
fn has_space_inside_number(text: &str) -> bool {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let words = text.split_whitespace();
    words
        .clone()
        .zip(words.skip(1))
        .any(|(left, right)| left.ends_with(is_numeric) && right.starts_with(is_numeric))
}

pub fn rpo_limit(text: &str) -> Result<RpoLimit, String> {
    RpoLimit::try_from(parse_duration(text)?).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_has_its_meaning() {
        for (text, ms) in [
            ("0", 0),
            ("0s", 0),
            ("2000us", 2),
            ("60ms", 60),
            ("0.2s", 200),
            ("1.5s", 1_500),
            ("60s", 60_000),
            (" 90 s ", 90_000),
            ("1m30s", 90_000),
            ("1m 30s", 90_000),
            ("1.5 minutes", 90_000),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("1h30m", 5_400_000),
            ("2 hours", 7_200_000),
            ("1d", 86_400_000),
            ("7d", 604_800_000),
            ("1w", 604_800_000),
            ("90d", 7_776_000_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn a_space_inside_a_number_is_refused() {
        for bad in ["1 5m", "1\t5m", "1. 5s", "1 .5s", "1h 3 0m"] {
            assert!(parse_duration(bad).is_err_and(|reason| reason.contains("space")), "{bad}");
        }
    }

    #[test]
    fn an_invalid_duration_is_refused_with_the_valid_forms() {
        let overflow = "18446744073709551615s 1000ms";
        for bad in ["", "60", "ms", "-1s", "1m-30s", "1m30", "1M", "1 fortnight", "1001y", overflow]
        {
            assert!(parse_duration(bad).is_err_and(|reason| reason.contains("1h30m")), "{bad}");
        }
    }
}
