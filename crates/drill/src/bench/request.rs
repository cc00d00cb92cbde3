//! Requests that are built once and patched in place, and responses of which only the status
//! matters.
//!
//! # Invariants
//!
//! - Patching never changes a length, so the request head stays valid.
//!
//! Tested below.

use std::ops::Range;

use serde_json::{Value, json};

use meridian_client::dynamo::{Operation, Signer, operation_headers, signature_headers};

/// Digits of a key's number.
const DIGITS: usize = 8;
/// Separates a request's headers from its body.
const HEAD_END: &str = "\r\n";
/// The maximum size of a response's status line and headers.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// Returns the partition key with the given number.
pub(crate) fn key(number: u32) -> String {
    format!("k{number:0DIGITS$}")
}

/// The placeholder for a random value in each item. Without that value, a put of an unchanged item would write nothing.
const NONCE: &str = "0123456789012345";

/// The destination of the requests, and their signer.
#[derive(Debug, Clone)]
pub(crate) struct Sender {
    /// `host:port`.
    pub(crate) host: String,
    pub(crate) signer: Option<Signer>,
}

impl Sender {
    /// Returns the signature headers of a request, whose length is constant.
    fn signature(&self, operation: Operation, body: &[u8]) -> String {
        let headers = signature_headers(self.signer.as_ref(), &self.host, operation, body);
        headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect()
    }
}

/// A request whose key can be changed.
#[derive(Debug, Clone)]
pub(crate) struct Template {
    bytes: Vec<u8>,
    sender: Sender,
    operation: Operation,
    /// The position of the signature headers in `bytes`.
    signature: Range<usize>,
    key_offset: usize,
    /// The position of the item's random value in `bytes`. Only a put has one.
    nonce_offset: Option<usize>,
}

impl Template {
    /// A PutItem request whose item has a value of `item_bytes` bytes.
    pub(crate) fn put(sender: &Sender, table: &str, item_bytes: usize) -> Template {
        let value = "x".repeat(item_bytes);
        let item = json!({ "pk": { "S": key(0) }, "s": { "S": NONCE }, "v": { "S": value } });
        Template::new(sender, Operation::PutItem, &json!({ "TableName": table, "Item": item }))
    }

    pub(crate) fn get(sender: &Sender, table: &str, consistent: bool) -> Template {
        let body = json!({
            "TableName": table,
            "Key": { "pk": { "S": key(0) } },
            "ConsistentRead": consistent,
        });
        Template::new(sender, Operation::GetItem, &body)
    }

    /// Query of one partition key.
    pub(crate) fn query(sender: &Sender, table: &str, consistent: bool) -> Template {
        let body = json!({
            "TableName": table,
            "KeyConditionExpression": "pk = :pk",
            "ExpressionAttributeValues": { ":pk": { "S": key(0) } },
            "ConsistentRead": consistent,
        });
        Template::new(sender, Operation::Query, &body)
    }

    fn new(sender: &Sender, operation: Operation, body: &Value) -> Template {
        let body = body.to_string();
        let signature = sender.signature(operation, body.as_bytes());
        let headers = operation_headers(&sender.host, operation)
            .map(|(name, value)| format!("{name}: {value}\r\n"));
        let begin =
            format!("POST / HTTP/1.1\r\n{}content-length: {}\r\n", headers.concat(), body.len());
        let text = format!("{begin}{signature}{HEAD_END}{body}");
        let key_offset = text.rfind(&key(0)).map_or(0, |offset| offset + 1);
        let nonce_offset = text.rfind(NONCE);
        let signature = begin.len()..begin.len() + signature.len();
        Template {
            bytes: text.into_bytes(),
            sender: sender.clone(),
            operation,
            signature,
            key_offset,
            nonce_offset,
        }
    }

    /// Returns the request for the key `number`. A put also stores the last digits of `nonce` in its item.
    pub(crate) fn with_key(&mut self, number: u32, nonce: u64) -> &[u8] {
        write_digits(&mut self.bytes[self.key_offset..self.key_offset + DIGITS], number.into());
        if let Some(offset) = self.nonce_offset {
            write_digits(&mut self.bytes[offset..offset + NONCE.len()], nonce);
        }
        if self.sender.signer.is_some() {
            let signature = self
                .sender
                .signature(self.operation, &self.bytes[self.signature.end + HEAD_END.len()..]);
            self.bytes[self.signature.clone()].copy_from_slice(signature.as_bytes());
        }
        &self.bytes
    }
}

fn write_digits(digits: &mut [u8], mut number: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + u8::try_from(number % 10).unwrap_or(0);
        number /= 10;
    }
}

/// The result of parsing the beginning of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parsed {
    /// The headers are incomplete.
    Incomplete,
    /// The headers are complete.
    Head {
        status: u16,
        /// The length of the whole response, including its body.
        bytes: usize,
    },
    /// The response is malformed, or has no Content-Length.
    Invalid,
}

/// Parses the first bytes of a response.
pub(crate) fn parse(bytes: &[u8]) -> Parsed {
    let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else {
        return if bytes.len() > HEAD_BYTES_MAX { Parsed::Invalid } else { Parsed::Incomplete };
    };
    let head = &bytes[..end];
    let status = head.get(9..12).and_then(number);
    let length = head.split(|byte| *byte == b'\n').find_map(|line| {
        let (name, value) = line.split_at_checked(b"content-length:".len())?;
        name.eq_ignore_ascii_case(b"content-length:").then(|| number(value.trim_ascii()))?
    });
    match (status.and_then(|status| u16::try_from(status).ok()), length) {
        (Some(status), Some(length)) => Parsed::Head { status, bytes: end + 4 + length },
        (_, _) => Parsed::Invalid,
    }
}

fn number(digits: &[u8]) -> Option<usize> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patching_changes_the_key_and_nothing_else() {
        let sender = Sender { host: "h:1".to_owned(), signer: None };
        for mut template in [
            Template::put(&sender, "t", 100),
            Template::get(&sender, "t", true),
            Template::query(&sender, "t", false),
        ] {
            let mut text = |number, nonce| {
                String::from_utf8(template.with_key(number, nonce).to_vec()).unwrap()
            };
            let before = text(0, 7);
            let after = text(12_345_678, 9);
            let expected = before.replace(&key(0), &key(12_345_678));
            assert_eq!(expected.replace("0000000000000007", "0000000000000009"), after);
            let puts = after.contains("PutItem");
            assert_eq!(text(0, 7) != text(0, 8), puts, "an item that is put is a new one");
            let (head, body) = after.split_once("\r\n\r\n").unwrap();
            assert!(head.contains(&format!("content-length: {}", body.len())));
            assert!(serde_json::from_str::<Value>(body).is_ok());
        }
    }

    #[test]
    fn a_signature_is_that_of_the_changed_body() {
        let key =
            meridian_client::AccessKey { id: "AKID".into(), secret: "hush".into(), token: None };
        let signer = Signer { key, region: "eu-west-1".into() };
        let sender = Sender { host: "h:1".to_owned(), signer: Some(signer.clone()) };
        let mut template = Template::put(&sender, "t", 10);
        let first = template.with_key(1, 1).to_vec();
        // A second may end between the two signatures.
        let is_right = (0..3).any(|_| {
            let text = String::from_utf8(template.with_key(2, 2).to_vec()).unwrap();
            let (head, body) = text.split_once("\r\n\r\n").unwrap();
            let expected =
                signature_headers(Some(&signer), "h:1", Operation::PutItem, body.as_bytes());
            text.len() == first.len()
                && expected.iter().all(|(name, value)| head.contains(&format!("{name}: {value}")))
        });
        assert!(is_right && first != template.with_key(2, 2));
    }

    #[test]
    fn heads_are_parsed_when_complete() {
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nx: y\r\n\r\n{}";
        assert_eq!(parse(response), Parsed::Head { status: 200, bytes: response.len() });
        assert_eq!(parse(&response[..30]), Parsed::Incomplete);
        assert_eq!(parse(b"HTTP/1.1 200 OK\r\n\r\n"), Parsed::Invalid);
        assert_eq!(parse(&vec![b'x'; HEAD_BYTES_MAX + 1]), Parsed::Invalid);
    }
}
