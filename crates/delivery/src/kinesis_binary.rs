//! The setting `double_base64`: binary values as they appear in the Kinesis records of DynamoDB.

use meridian_wire::json;
use serde_json::Value;

/// Encodes the Base64 text of every binary value in a Kinesis record in Base64 again.
pub(super) fn encode_again(record: &[u8]) -> serde_json::Result<Vec<u8>> {
    let mut record: Value = serde_json::from_slice(record)?;
    encode_binary_values(&mut record, false)?;
    serde_json::to_vec(&record)
}

/// An attribute that is named `B` holds an object, so only a type's tag directly precedes a string.
fn encode_binary_values(value: &mut Value, is_binary: bool) -> serde_json::Result<()> {
    match value {
        Value::String(text) if is_binary => {
            let mut quoted = Vec::new();
            json::base64(&mut quoted, text.as_bytes());
            *text = serde_json::from_slice(&quoted)?;
            Ok(())
        }
        Value::Array(elements) => {
            elements.iter_mut().try_for_each(|it| encode_binary_values(it, is_binary))
        }
        Value::Object(members) => members
            .iter_mut()
            .try_for_each(|(name, it)| encode_binary_values(it, name == "B" || name == "BS")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_binary_values_change() {
        let record = |binary: &str| {
            let item = r#"{"k":{"B":"?"},"B":{"S":"B"},"BS":{"L":[{"BS":["?"]},{"SS":["B"]}]}}"#;
            format!(r#"{{"dynamodb":{{"NewImage":{item},"SizeBytes":9}}}}"#).replace('?', binary)
        };
        let encoded = encode_again(record("EgIIew==").as_bytes()).unwrap();
        assert_eq!(String::from_utf8(encoded).unwrap(), record("RWdJSWV3PT0="));
    }
}
