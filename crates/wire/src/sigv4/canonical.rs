//! The canonical form of a request: what is hashed and signed.

use meridian_base::hex;
use sha2::{Digest, Sha256};

use super::SignedRequest;

/// The initial capacity of a canonical request, which suffices for those of the SDKs.
const INITIAL_CAPACITY_BYTES: usize = 512;

/// Writes the canonical request over the given signed headers (lower case, sorted here).
pub fn canonical_request(request: &SignedRequest<'_>, signed_headers: &[String]) -> String {
    let mut names: Vec<&str> = signed_headers.iter().map(String::as_str).collect();
    names.sort_unstable();
    let mut out = String::with_capacity(INITIAL_CAPACITY_BYTES);
    let path = canonical_path(request.path);
    let query = canonical_query(request.query);
    out.extend([request.method, "\n", &path, "\n", &query, "\n"]);
    for name in &names {
        push_header(&mut out, request, name);
    }
    out.push('\n');
    push_joined(&mut out, names, ';');
    out.push('\n');
    out.push_str(&hex::encode(&Sha256::digest(request.body)));
    out
}

/// Joins all headers of a name with commas; trims and folds the white space of each.
fn push_header(out: &mut String, request: &SignedRequest<'_>, name: &str) {
    out.extend([name, ":"]);
    let named = request.headers.iter().filter(|(known, _)| *known == name);
    for (index, (_, value)) in named.enumerate() {
        if index > 0 {
            out.push(',');
        }
        push_joined(out, value.split_whitespace(), ' ');
    }
    out.push('\n');
}

fn push_joined<'a>(out: &mut String, parts: impl IntoIterator<Item = &'a str>, separator: char) {
    for (index, part) in parts.into_iter().enumerate() {
        if index > 0 {
            out.push(separator);
        }
        out.push_str(part);
    }
}

/// Removes `.` and `..`, then encodes each segment once more, as every service but S3 requires.
fn canonical_path(path: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    let slash = if path.ends_with('/') && !segments.is_empty() { "/" } else { "" };
    let joined: Vec<String> = segments.into_iter().map(|s| encode(s.as_bytes())).collect();
    ["/", &joined.join("/"), slash].concat()
}

/// Normalizes the encoding of each parameter, omits the signature, and sorts the parameters.
fn canonical_query(query: &str) -> String {
    let mut parameters: Vec<(String, String)> = query_parameters(query)
        .into_iter()
        .filter(|(name, _)| name.as_slice() != b"X-Amz-Signature")
        .map(|(name, value)| (encode(&name), encode(&value)))
        .collect();
    parameters.sort();
    let joined: Vec<String> =
        parameters.into_iter().map(|(name, value)| format!("{name}={value}")).collect();
    joined.join("&")
}

/// Splits a query or a form into decoded names and values.
pub fn query_parameters(query: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    query
        .split('&')
        .filter(|part| !part.is_empty())
        .map(|part| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            (decode(name), decode(value))
        })
        .collect()
}

fn decode(text: &str) -> Vec<u8> {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut index = 0;
    while let Some(byte) = bytes.get(index) {
        let escaped =
            text.get(index + 1..index + 3).filter(|_| *byte == b'%').and_then(hex::decode);
        match (byte, escaped) {
            (_, Some(decoded)) => {
                out.extend(decoded);
                index += 3;
            }
            (b'+', None) => {
                out.push(b' ');
                index += 1;
            }
            (byte, None) => {
                out.push(*byte);
                index += 1;
            }
        }
    }
    out
}

fn encode(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for byte in bytes {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                out.push(char::from(*byte));
            }
            byte => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}
