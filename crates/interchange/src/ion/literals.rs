//! Parses the strings, blobs, clobs and numbers of Ion text.
//!
//! Where the meaning is clear, more is accepted than the specification allows, such as control
//! characters in strings. A timestamp is recognized but not validated, because no item can hold it.
//!
//! Tested by `ion/tests.rs`.

use super::cursor::{Cursor, is_space};
use super::value::{Data, utf8};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

pub const LONG_QUOTE: &str = "'''";
const INVALID_ESCAPE: &str = "a string has an invalid escape sequence";

/// What a numeric escape sequence denotes.
#[derive(Clone, Copy)]
enum Escapes {
    Characters,
    Bytes,
}

/// Parses a string or a quoted symbol.
pub fn string(cursor: &mut Cursor<'_>) -> Result<String, String> {
    utf8(quoted(cursor, Escapes::Characters)?)
}

/// Adjacent long strings are one value.
fn quoted(cursor: &mut Cursor<'_>, escapes: Escapes) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    if cursor.is_at(LONG_QUOTE) {
        while cursor.accept(LONG_QUOTE) {
            until_quote(cursor, LONG_QUOTE, escapes, &mut out)?;
            cursor.skip_space()?;
        }
    } else {
        let quote = if cursor.byte()? == b'"' { "\"" } else { "'" };
        until_quote(cursor, quote, escapes, &mut out)?;
    }
    Ok(out)
}

fn until_quote(
    cursor: &mut Cursor<'_>,
    quote: &str,
    escapes: Escapes,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    loop {
        let is_plain = |byte| !matches!(byte, b'"' | b'\'' | b'\\' | b'\r' | b'\n');
        out.extend_from_slice(cursor.take_while(is_plain));
        if cursor.accept(quote) {
            return Ok(());
        }
        if quote != LONG_QUOTE && matches!(cursor.peek(0), Some(b'\r' | b'\n')) {
            return Err("a string is not closed".to_owned());
        }
        if line_break(cursor) {
            out.push(b'\n');
        } else if !cursor.accept("\\") {
            out.push(cursor.byte()?);
        } else if !line_break(cursor) {
            let character = escape(cursor)?;
            match escapes {
                Escapes::Characters => out.extend(character.encode_utf8(&mut [0; 4]).bytes()),
                Escapes::Bytes => out.push(u8::try_from(character).map_err(|_| INVALID_ESCAPE)?),
            }
        }
    }
}

fn line_break(cursor: &mut Cursor<'_>) -> bool {
    cursor.accept("\r\n") || cursor.accept("\r") || cursor.accept("\n")
}

/// Parses what follows a backslash.
fn escape(cursor: &mut Cursor<'_>) -> Result<char, String> {
    let mut code = match cursor.byte()? {
        b'0' => 0,
        b'a' => 0x07,
        b'b' => 0x08,
        b't' => 0x09,
        b'n' => 0x0a,
        b'v' => 0x0b,
        b'f' => 0x0c,
        b'r' => 0x0d,
        b'x' => hexadecimal(cursor, 2)?,
        b'u' => hexadecimal(cursor, 4)?,
        b'U' => hexadecimal(cursor, 8)?,
        byte @ (b'"' | b'\'' | b'?' | b'\\' | b'/') => u32::from(byte),
        _ => return Err(INVALID_ESCAPE.to_owned()),
    };
    if (0xd800..0xdc00).contains(&code)
        && cursor.accept("\\u")
        && let low @ 0xdc00..0xe000 = hexadecimal(cursor, 4)?
    {
        code = 0x1_0000 + ((code - 0xd800) << 10) + (low - 0xdc00);
    }
    Ok(char::from_u32(code).ok_or(INVALID_ESCAPE)?)
}

fn hexadecimal(cursor: &mut Cursor<'_>, digits: usize) -> Result<u32, String> {
    (0..digits).try_fold(0, |code, _| {
        Ok(code << 4 | char::from(cursor.byte()?).to_digit(16).ok_or(INVALID_ESCAPE)?)
    })
}

/// Parses a blob or a clob after its opening braces.
pub fn lob(cursor: &mut Cursor<'_>) -> Result<Vec<u8>, String> {
    // Base64 may begin with two slashes, which do not start a comment here.
    cursor.take_while(is_space);
    let bytes = if cursor.is_at("\"") || cursor.is_at(LONG_QUOTE) {
        quoted(cursor, Escapes::Bytes)?
    } else {
        let mut encoded = cursor.take_while(|byte| byte != b'}').to_vec();
        encoded.retain(|byte| !is_space(*byte));
        STANDARD.decode(encoded).map_err(|_| "a blob is not in base64")?
    };
    cursor.take_while(is_space);
    cursor.require("}}").map(|()| bytes)
}

/// Parses a number or a timestamp.
pub fn numeric(cursor: &mut Cursor<'_>) -> Result<Data, String> {
    let token = cursor.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-._:".contains(&byte));
    if let Some((year, [b'-' | b'T', ..])) = token.split_at_checked(4)
        && year.iter().all(u8::is_ascii_digit)
    {
        return Ok(Data::unsupported("a timestamp"));
    }
    let token = String::from_utf8_lossy(token);
    let normalized = token.to_ascii_lowercase().replace('_', "");
    number(&normalized).ok_or_else(|| format!("{token:.40} is not a number"))
}

fn number(token: &str) -> Option<Data> {
    if matches!(token, "+inf" | "-inf") {
        return Some(Data::float(f64::INFINITY));
    }
    let unsigned = token.strip_prefix('-').unwrap_or(token);
    for (prefix, bits) in [("0x", 4), ("0b", 1)] {
        if let Some(digits) = unsigned.strip_prefix(prefix).filter(|digits| !digits.is_empty()) {
            let digits = digits.chars().map(|digit| u8::try_from(digit.to_digit(1 << bits)?).ok());
            let digits: Vec<u8> = digits.collect::<Option<_>>()?;
            return Some(Data::scaled(token.starts_with('-'), &digits, bits, 0));
        }
    }
    // Ion forbids leading zeros, which suggest an identifier that has lost its quotes.
    let has_valid_start = match unsigned.as_bytes() {
        [b'0', b'0'..=b'9', ..] => false,
        digits => digits.first()?.is_ascii_digit(),
    };
    let decimal = token.replace('d', "e");
    let float: f64 = decimal.parse().ok().filter(|_| has_valid_start)?;
    // `amazon.ion` writes the float 0.1 as 0.10000000000000000555e+0. An underflow must not become zero.
    let is_float = token.contains('e') && float.is_normal();
    Some(if is_float { Data::float(float) } else { Data::decimal(&decimal) })
}
