//! Parses the durations of flags and scenario files.

use std::time::Duration;

use meridian_control::rpo_limit::RpoLimit;

/// A span of time: `60ms`, `1.5s`, `2m`, `12h`, `7d`, or `0`.
pub fn span(text: &str) -> Result<Duration, String> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let seconds = match &text[number.len()..] {
        "us" => 1e-6,
        "ms" => 1e-3,
        "s" => 1.0,
        "m" => 60.0,
        "h" => 3600.0,
        "d" => 86_400.0,
        "" if number == "0" => 1.0,
        _ => return Err(format!("{text} is not a duration; write 60ms, 5s, 2m, 12h or 7d")),
    };
    let value: f64 = number.parse().map_err(|_| format!("{number} is not a number"))?;
    Duration::try_from_secs_f64(value * seconds).map_err(|error| error.to_string())
}

pub fn rpo_limit(text: &str) -> Result<RpoLimit, String> {
    RpoLimit::try_from(span(text)?).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_have_units() {
        assert_eq!(span("60ms").unwrap(), Duration::from_millis(60));
        assert_eq!(span("1.5s").unwrap(), Duration::from_millis(1500));
        assert_eq!(span("2m").unwrap(), Duration::from_secs(120));
        assert_eq!(span("0").unwrap(), Duration::ZERO);
        for bad in ["60", "ms", "-1s", "1 fortnight"] {
            assert!(span(bad).is_err(), "{bad}");
        }
    }
}
