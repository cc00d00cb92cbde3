//! Numbers, times and attribute values as text.

use crate::item_json;
use meridian_client::readable;
pub use meridian_client::readable::{bytes, count, duration, milliseconds, plural};
use serde_json::Value;
use std::time::SystemTime;

/// The placeholder for an unknown value.
pub const UNKNOWN: &str = "–";
/// A longer value is truncated in a table cell.
const PREVIEW_CHARACTERS_MAX: usize = 100;

pub fn or_unknown<T>(value: Option<T>, format: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), format)
}

/// As in `2026-11-28 07:30:59 UTC`.
pub fn time(time: SystemTime) -> String {
    time_of_seconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64())
}

pub fn time_of_seconds(since_epoch: f64) -> String {
    readable::time((since_epoch * 1e3) as u64)
}

/// `PAY_PER_REQUEST` becomes `Pay per request`.
pub fn sentence_case(constant: &str) -> String {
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
    let full_text = match scalar {
        Some("") => "\"\"".to_owned(),
        Some(text) => text.to_owned(),
        None => item_json::plain_value(value),
    };
    match full_text.char_indices().nth(PREVIEW_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &full_text[..end]),
        None => full_text,
    }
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
            ["1,234,567", "1.5 kB", "-1.50 s"]
        );
        assert_eq!(time_of_seconds(f64::MAX), "9999-12-31 23:59:59 UTC");
    }
}
