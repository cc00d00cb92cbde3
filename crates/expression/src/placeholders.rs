//! ExpressionAttributeNames and ExpressionAttributeValues of one request.
//!
//! # Invariants
//!
//! - Every key has the form that DynamoDB requires. A placeholder counts as used if an expression names it, whether or
//!   not evaluation reaches it.
//!
//! Tested here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_model::{AttributeValue, value_bytes};

use crate::error::PlaceholderError;

/// The maximum length of a placeholder, including its `#` or `:` (AWS: Constraints, "Expression parameters").
pub const PLACEHOLDER_BYTES_MAX: usize = 255;
/// The largest size of all names and values of a request (the same source).
const SUBSTITUTIONS_BYTES_MAX: usize = 2 << 20;

const NAMES: &str = "ExpressionAttributeNames";
const VALUES: &str = "ExpressionAttributeValues";

/// The placeholders of one request, and which of them its expressions have used.
#[derive(Debug, Clone, Default)]
pub struct Placeholders {
    names: BTreeMap<String, Arc<str>>,
    values: BTreeMap<String, Arc<AttributeValue>>,
    used_names: BTreeSet<String>,
    used_values: BTreeSet<String>,
}

impl Placeholders {
    /// Validates the maps of a request. A map that is present must be well formed and not empty.
    pub fn new(
        names: Option<BTreeMap<String, String>>,
        values: Option<BTreeMap<String, AttributeValue>>,
    ) -> Result<Self, PlaceholderError> {
        if let Some(names) = &names {
            check_keys(NAMES, '#', names.keys())?;
            if let Some((key, _)) = names.iter().find(|(_, name)| name.is_empty()) {
                return Err(PlaceholderError::EmptyName(key.clone()));
            }
        }
        if let Some(values) = &values {
            check_keys(VALUES, ':', values.keys())?;
        }
        let names = names.unwrap_or_default();
        let values = values.unwrap_or_default();
        let sizes = names.values().map(String::len).chain(values.values().map(value_bytes));
        if sizes.sum::<usize>() > SUBSTITUTIONS_BYTES_MAX {
            return Err(PlaceholderError::TooLarge);
        }
        Ok(Placeholders::trusted(names, values))
    }

    /// Wraps maps that a peer printed, without validating them.
    pub(crate) fn trusted(
        names: BTreeMap<String, String>,
        values: BTreeMap<String, AttributeValue>,
    ) -> Self {
        let names = names.into_iter().map(|(key, name)| (key, name.into())).collect();
        let values = values.into_iter().map(|(key, value)| (key, value.into())).collect();
        Placeholders { names, values, ..Placeholders::default() }
    }

    /// Returns the name of a `#` placeholder, and marks the placeholder as used.
    pub(crate) fn name(&mut self, placeholder: &str) -> Option<&Arc<str>> {
        let name = self.names.get(placeholder)?;
        self.used_names.insert(placeholder.to_owned());
        Some(name)
    }

    /// Returns the value of a `:` placeholder, and marks the placeholder as used.
    pub(crate) fn value(&mut self, placeholder: &str) -> Option<&Arc<AttributeValue>> {
        let value = self.values.get(placeholder)?;
        self.used_values.insert(placeholder.to_owned());
        Some(value)
    }

    /// Fails if no expression has used a placeholder. Call this after all expressions of the request are parsed.
    pub fn check_all_used(&self) -> Result<(), PlaceholderError> {
        let reject_unused = |map, keys: Vec<&str>, total| {
            if keys.is_empty() {
                return Ok(());
            }
            Err(PlaceholderError::Unused { map, keys: sort_in_hash_order(keys, total) })
        };
        let names = self.names.keys().filter(|key| !self.used_names.contains(*key));
        reject_unused(NAMES, names.map(String::as_str).collect(), self.names.len())?;
        let values = self.values.keys().filter(|key| !self.used_values.contains(*key));
        reject_unused(VALUES, values.map(String::as_str).collect(), self.values.len())
    }
}

fn check_keys<'a>(
    map: &'static str,
    sign: char,
    keys: impl ExactSizeIterator<Item = &'a String>,
) -> Result<(), PlaceholderError> {
    if keys.len() == 0 {
        return Err(PlaceholderError::Empty(map));
    }
    for key in keys {
        if key.len() > PLACEHOLDER_BYTES_MAX {
            return Err(PlaceholderError::KeyTooLong { map, size: key.len() });
        }
        let word = key.strip_prefix(sign).unwrap_or_default();
        if word.is_empty() || !word.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') {
            return Err(PlaceholderError::BadKey { map, key: key.clone() });
        }
    }
    Ok(())
}

/// Orders keys as DynamoDB lists them: by their slot in a Java hash set that holds all `total` keys.
fn sort_in_hash_order(keys: Vec<&str>, total: usize) -> Vec<String> {
    let slots = (total * 4 / 3 + 1).max(16).next_power_of_two();
    let mask = u32::try_from(slots - 1).unwrap_or(u32::MAX);
    let slot = |key: &str| {
        let hash =
            key.encode_utf16().fold(0u32, |h, c| h.wrapping_mul(31).wrapping_add(u32::from(c)));
        (hash ^ (hash >> 16)) & mask
    };
    let mut keys: Vec<String> = keys.into_iter().map(str::to_owned).collect();
    keys.sort_by_key(|key| slot(key));
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(keys: &[&str]) -> Option<BTreeMap<String, String>> {
        Some(keys.iter().map(|key| ((*key).to_owned(), "x".to_owned())).collect())
    }

    fn refusal(result: Result<Placeholders, PlaceholderError>) -> String {
        result.expect_err("these are refused").to_string()
    }

    #[test]
    fn maps_are_checked() {
        assert_eq!(
            refusal(Placeholders::new(names(&[]), None)),
            "ExpressionAttributeNames must not be empty"
        );
        for key in ["a", "#", "##a", "#a-b", ":a", "#é"] {
            assert_eq!(
                refusal(Placeholders::new(names(&[key]), None)),
                format!(
                    "ExpressionAttributeNames contains invalid key: Syntax error; key: \"{key}\""
                )
            );
        }
        let values = Some([("a".to_owned(), AttributeValue::Null)].into());
        assert_eq!(
            refusal(Placeholders::new(None, values)),
            "ExpressionAttributeValues contains invalid key: Syntax error; key: \"a\""
        );
        let long = format!("#{}", "a".repeat(255));
        assert!(refusal(Placeholders::new(names(&[&long]), None)).ends_with("size of key: 256"));
        let large =
            BTreeMap::from([(":v".to_owned(), AttributeValue::S("x".repeat((2 << 20) + 1)))]);
        assert!(refusal(Placeholders::new(None, Some(large))).ends_with("2 MB"));
        assert!(Placeholders::new(names(&["#_", "#0", "#Ab_1"]), None).is_ok());
    }

    #[test]
    fn unused_placeholders_are_named() {
        let values = Some([(":v".to_owned(), AttributeValue::Null)].into());
        let mut placeholders =
            Placeholders::new(names(&["#a", "#b", "#c"]), values).expect("well formed");
        assert_eq!(placeholders.name("#b"), Some(&"x".into()));
        assert_eq!(
            placeholders.check_all_used().expect_err("two are unused").to_string(),
            "Value provided in ExpressionAttributeNames unused in expressions: keys: {#c, #a}"
        );
        placeholders.name("#a");
        placeholders.name("#c");
        assert_eq!(
            placeholders.check_all_used().expect_err("one is unused").to_string(),
            "Value provided in ExpressionAttributeValues unused in expressions: keys: {:v}"
        );
        placeholders.value(":v");
        assert_eq!(placeholders.check_all_used(), Ok(()));
    }
}
