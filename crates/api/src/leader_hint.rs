//! Leader hints, with which a router sends a single-item request directly to the node that leads its partition.
//!
//! A hint only saves a hop. Any node serves any request, so a wrong hint never affects the result.
//!
//! Tested below, and by `tests/leaders.rs` of `meridian-router`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use meridian_base::NodeId;
use meridian_model::partition_hash;
use meridian_wire::json::Reader;
use meridian_wire::{Operation, read_key_value};
use std::borrow::Cow;
use std::fmt;
use std::ops::RangeInclusive;

/// The largest body that a router parses for a hint. A larger one is not worth parsing twice.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// The node that leads a part of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderHint {
    pub leader: NodeId,
    /// The hashes of partition key values.
    pub hashes: RangeInclusive<u64>,
    /// The name of the table's partition key attribute.
    pub key_name: String,
}

/// Formats the hint as a header value.
impl fmt::Display for LeaderHint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.hashes.start();
        let last = self.hashes.end();
        write!(f, "{} {first:x} {last:x} {}", self.leader.0, STANDARD.encode(&self.key_name))
    }
}

impl LeaderHint {
    /// Ignores the fields that a later release may append.
    pub fn parse(text: &str) -> Option<LeaderHint> {
        let mut fields = text.split(' ');
        let leader = NodeId(fields.next()?.parse().ok()?);
        let mut hash = || u64::from_str_radix(fields.next()?, 16).ok();
        let hashes = hash()?..=hash()?;
        let key_name = String::from_utf8(STANDARD.decode(fields.next()?).ok()?).ok()?;
        (!hashes.is_empty()).then_some(LeaderHint { leader, hashes, key_name })
    }
}

/// A request for one item that only its partition's leader can serve.
pub struct LeaderRequest<'a> {
    /// A name or an ARN, as the client wrote it.
    pub table: Cow<'a, str>,
    /// Positioned at the key or the item.
    attributes: Reader<'a>,
}

impl<'a> LeaderRequest<'a> {
    /// `None` for other requests. The body is not validated.
    pub fn of(operation: Operation, body: &'a [u8]) -> Option<LeaderRequest<'a>> {
        let member = match operation {
            _ if body.len() > BODY_BYTES_MAX => return None,
            Operation::PutItem => "Item",
            Operation::GetItem | Operation::UpdateItem | Operation::DeleteItem => "Key",
            _ => return None,
        };
        let mut reader = Reader::new(body).ok()?;
        let mut first = true;
        let mut table = None;
        let mut attributes = None;
        let mut needs_leader = operation != Operation::GetItem;
        reader.enter_object().ok()?;
        while let Some(name) = reader.next_key(&mut first).ok()? {
            match &*name {
                "TableName" => table = Some(reader.string().ok()?),
                "ConsistentRead" => needs_leader |= reader.literal().ok()? == Some(true),
                name => {
                    attributes = attributes.or((name == member).then(|| reader.clone()));
                    reader.skip().ok()?;
                }
            }
        }
        needs_leader.then_some(LeaderRequest { table: table?, attributes: attributes? })
    }

    /// The hash of the value of the partition key attribute.
    pub fn hash(&self, key_name: &str) -> Option<u64> {
        let mut reader = self.attributes.clone();
        let mut first = true;
        reader.enter_object().ok()?;
        while reader.next_key(&mut first).ok()?? != key_name {
            reader.skip().ok()?;
        }
        read_key_value(&mut reader).map(|value| partition_hash(&value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_model::AttributeValue;

    /// Routers and nodes of different releases exchange this text, so it never changes.
    #[test]
    fn a_hint_matches_its_sample() {
        let hint = LeaderHint { leader: NodeId(12), hashes: 0..=255, key_name: "a ü".into() };
        assert_eq!(hint.to_string(), "12 0 ff YSDDvA==");
        assert_eq!(LeaderHint::parse("12 0 ff YSDDvA== later"), Some(hint));
        for wrong in ["", "12 0 ff", "12 ff 0 YQ==", "x 0 ff YQ==", "12 0 ff /w=="] {
            assert_eq!(LeaderHint::parse(wrong), None, "{wrong}");
        }
    }

    fn hash(operation: Operation, body: &str) -> Option<u64> {
        LeaderRequest::of(operation, body.as_bytes())?.hash("id")
    }

    #[test]
    fn the_hash_is_that_of_the_stored_key() {
        for (json, value) in [
            (r#"{"S": "\u00fc"}"#, AttributeValue::S("ü".into())),
            (r#"{"N": "1.50e1"}"#, AttributeValue::N("15".parse().unwrap())),
            (r#"{"B": "AAE="}"#, AttributeValue::B(vec![0, 1])),
        ] {
            let item = format!(r#"{{"m": {{"M": {{"id": {{"S": "x"}}}}}}, "id": {json}}}"#);
            let put = format!(r#"{{"Item": {item}, "TableName": "t"}}"#);
            assert_eq!(hash(Operation::PutItem, &put), Some(partition_hash(&value)), "{json}");
        }
    }

    #[test]
    fn only_writes_and_strong_reads_with_a_valid_key_have_a_hash() {
        let body = |value, more| format!(r#"{{"TableName": "t", "Key": {{"id": {value}}}{more}}}"#);
        let text = r#"{"S": "x"}"#;
        let strong = r#", "ConsistentRead": true"#;
        assert!(hash(Operation::GetItem, &body(text, strong)).is_some());
        assert!(hash(Operation::DeleteItem, &body(text, "")).is_some());
        assert_eq!(hash(Operation::GetItem, &body(text, "")), None);
        assert_eq!(hash(Operation::Query, &body(text, strong)), None);
        for value in [r#"{"BOOL": true}"#, r#"{"N": "x"}"#, r#"{"L": []}"#, "{}", "7", "{"] {
            assert_eq!(hash(Operation::DeleteItem, &body(value, "")), None, "{value}");
        }
    }
}
