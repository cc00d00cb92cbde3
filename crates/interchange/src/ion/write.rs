//! Writes items as Ion text, without line breaks.

use super::item::SET_PREFIX;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use meridian_model::{AttributeValue, Item, Number};
// Every JSON string is an Ion string.
use meridian_wire::json::{Array, string};

pub fn item(out: &mut Vec<u8>, item: &Item) {
    out.push(b'{');
    for (index, (name, attribute)) in item.iter().enumerate() {
        out.extend((index > 0).then_some(b','));
        field_name(out, name);
        out.push(b':');
        value(out, attribute);
    }
    out.push(b'}');
}

fn field_name(out: &mut Vec<u8>, name: &str) {
    let is_identifier = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && !matches!(name, "null" | "true" | "false" | "nan");
    if is_identifier {
        return out.extend(name.bytes());
    }
    // A quoted symbol, because `amazon.ion` mistakes the string "$10" for a symbol ID here.
    out.push(b'\'');
    for byte in name.bytes() {
        if byte.is_ascii() { out.extend(byte.escape_ascii()) } else { out.push(byte) }
    }
    out.push(b'\'');
}

fn value(out: &mut Vec<u8>, attribute: &AttributeValue) {
    if attribute.is_set() {
        out.extend(format!("{SET_PREFIX}{}::", attribute.type_name()).bytes());
    }
    match attribute {
        AttributeValue::S(text) => string(out, text),
        AttributeValue::N(number) => decimal(out, number),
        AttributeValue::B(bytes) => blob(out, bytes),
        AttributeValue::Ss(set) => list(out, set.iter().map(String::as_str), string),
        AttributeValue::Ns(set) => list(out, set.iter(), decimal),
        AttributeValue::Bs(set) => list(out, set.iter().map(Vec::as_slice), blob),
        AttributeValue::L(elements) => list(out, elements.iter(), value),
        AttributeValue::M(map) => item(out, map),
        AttributeValue::Bool(true) => out.extend(b"true"),
        AttributeValue::Bool(false) => out.extend(b"false"),
        AttributeValue::Null => out.extend(b"null"),
    }
}

fn list<T>(out: &mut Vec<u8>, elements: impl Iterator<Item = T>, write: fn(&mut Vec<u8>, T)) {
    let mut array = Array::open(out);
    elements.for_each(|element| write(array.element(), element));
    array.close();
}

/// Writes 0.5, 7 and 400 as `0.5`, `7.` and `4d2`. Digits alone would be an Ion integer.
fn decimal(out: &mut Vec<u8>, number: &Number) {
    let plain = number.to_string();
    let significant = if number.is_zero() { &plain } else { plain.trim_end_matches('0') };
    out.extend(significant.bytes());
    match plain.len() - significant.len() {
        0 if plain.contains('.') => {}
        0 => out.push(b'.'),
        zeros => out.extend(format!("d{zeros}").bytes()),
    }
}

fn blob(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend(b"{{");
    out.extend(STANDARD.encode(bytes).as_bytes());
    out.extend(b"}}");
}
