//! Numbers, times and attribute values as text.

use serde_json::Value;
use std::time::{Duration, SystemTime};

/// Stands for a value that is not known.
pub const UNKNOWN: &str = "–";
/// A longer value is cut off in a table cell.
const PREVIEW_CHARACTERS_MAX: usize = 100;

pub fn known<T>(value: Option<T>, format: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), format)
}

pub fn count(value: f64) -> String {
    let digits = format!("{value:.0}");
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

pub fn plural(number: usize, noun: &str) -> String {
    format!("{} {noun}{}", count(number as f64), if number == 1 { "" } else { "s" })
}

pub fn bytes(value: f64) -> String {
    let units = [("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)];
    match units.into_iter().find(|(_, size)| value >= *size) {
        Some((unit, size)) => format!("{:.1} {unit}", value / size),
        None => format!("{value:.0} B"),
    }
}

pub fn milliseconds(ms: f64) -> String {
    match ms.abs() {
        0.0 => "0 ms".to_owned(),
        ..10.0 => format!("{ms:.1} ms"),
        ..1_000.0 => format!("{ms:.0} ms"),
        ..10_000.0 => format!("{:.1} s", ms / 1e3),
        ..120_000.0 => format!("{:.0} s", ms / 1e3),
        ..7_200_000.0 => format!("{:.0} min", ms / 60e3),
        _ => format!("{:.0} h", ms / 3_600e3),
    }
}

pub fn duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        _ => milliseconds(duration.as_secs_f64() * 1e3),
    }
}

/// As in `2026-11-28 07:30:59 UTC`.
pub fn time(time: SystemTime) -> String {
    time_of_seconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64())
}

pub fn time_of_seconds(since_epoch: f64) -> String {
    /// The end of the year 9999, after which formatting fails.
    const SECONDS_MAX: u64 = 253_402_300_799;
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs((since_epoch as u64).min(SECONDS_MAX));
    humantime::format_rfc3339_seconds(time).to_string().replace('T', " ").replace('Z', " UTC")
}

/// `PAY_PER_REQUEST` becomes `Pay per request`.
pub fn words(constant: &str) -> String {
    let lower = constant.to_ascii_lowercase().replace('_', " ");
    let mut characters = lower.chars();
    characters
        .next()
        .map(|first| first.to_ascii_uppercase())
        .into_iter()
        .chain(characters)
        .collect()
}

/// The beginning of an attribute value. A scalar is shown without its type.
pub fn preview(value: &Value) -> String {
    let scalar = ["S", "N", "B"].into_iter().find_map(|kind| value[kind].as_str());
    let whole = match (scalar, value["BOOL"].as_bool()) {
        (Some(""), _) => "\"\"".to_owned(),
        (Some(text), _) => text.to_owned(),
        (None, Some(flag)) => flag.to_string(),
        (None, None) => value.to_string(),
    };
    match whole.char_indices().nth(PREVIEW_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &whole[..end]),
        None => whole,
    }
}

/// An item as DynamoDB's JSON, with one attribute per line.
pub fn item(item: &Value) -> String {
    let attributes = item.as_object().into_iter().flatten();
    let lines =
        attributes.map(|(name, value)| format!("  {}: {value}", Value::from(name.as_str())));
    format!("{{\n{}\n}}", lines.collect::<Vec<_>>().join(",\n"))
}

/// The values of a key.
pub fn key(key: &Value) -> String {
    let values = key.as_object().into_iter().flat_map(|attributes| attributes.values());
    values.map(preview).collect::<Vec<_>>().join(" / ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_preview_keeps_all_digits_and_whole_characters() {
        let number = "12345678901234567890123456789012345678";
        assert_eq!(preview(&json!({"N": number})), number);
        assert_eq!(preview(&json!({"S": "😀".repeat(101)})), "😀".repeat(100) + "…");
    }

    #[test]
    fn figures_have_units() {
        assert_eq!(
            [count(1234567.0), bytes(1500.0), milliseconds(-1500.0)],
            ["1,234,567", "1.5 kB", "-1.5 s"]
        );
        assert_eq!(time_of_seconds(f64::MAX), "9999-12-31 23:59:59 UTC");
    }
}
