//! Resolves a `KMSMasterKeyId` to a named key.
//!
//! The catalog stores the text as given. A node that accepts it as one of its named keys prefixes
//! it with a marker. From then on the table requires that key, even on nodes that have no named keys.
//! The marker is stored as part of the text.
//!
//! Tested below.

const MARKER: &str = "named-key:";

/// The stored text of a key that every node must have.
pub fn mark_required(key: &str) -> String {
    format!("{MARKER}{}", without_marker(key))
}

pub fn is_required(key: &str) -> bool {
    key.starts_with(MARKER)
}

pub fn without_marker(key: &str) -> &str {
    key.strip_prefix(MARKER).unwrap_or(key)
}

/// Extracts the name from `NAME`, `alias/NAME` or the ARN of either; `None` for the AWS managed key.
pub fn extract_name(key: &str) -> Option<&str> {
    let key = without_marker(key);
    let key = match key.strip_prefix("arn:").and_then(|rest| rest.splitn(5, ':').nth(4)) {
        Some(resource) => resource.strip_prefix("key/").unwrap_or(resource),
        None => key,
    };
    (key != "alias/aws/dynamodb").then(|| key.strip_prefix("alias/").unwrap_or(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_named_by_id_alias_or_arn() {
        for key in ["a/b", "alias/a/b", "arn:aws:kms:r:1:key/a/b", "arn:aws:kms:r:1:alias/a/b"] {
            let stored = mark_required(&mark_required(key));
            assert_eq!((extract_name(key), extract_name(&stored)), (Some("a/b"), Some("a/b")));
            assert!(is_required(&stored) && !is_required(key) && without_marker(&stored) == key);
        }
        assert_eq!(extract_name("arn:aws:kms:r:1:alias/aws/dynamodb"), None);
    }
}
