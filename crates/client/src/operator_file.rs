//! The one reader of the files that operators write: configuration, secrets, keys, certificates, policies, scenarios.
//!
//! It accepts what editors and shells on Windows produce: CRLF, a byte order mark, and UTF-16.
//!
//! # Invariants
//!
//! - An error never quotes the content, which may be a secret.
//! - A legacy code page is refused, not guessed.
//!
//! Tested below, and for each kind of file by `tests/operations/node/test_host.py`.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

const FILE_BYTES_MAX: u64 = 64 << 20;
const BYTE_ORDER_MARK: char = '\u{feff}';
/// What `copy a+b` of `cmd.exe` appends.
const END_OF_FILE_MARK: char = '\u{1a}';

/// Reads a text file; see [`decode`].
pub fn read(file: impl AsRef<Path>) -> io::Result<String> {
    decode(&read_bytes(file.as_ref())?)
}

/// Reads a file that may be binary.
pub(crate) fn read_bytes(file: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(file)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        let text = format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}

/// Decodes UTF-8 or UTF-16 to text with LF line endings and without byte order marks.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(invalid_data_error("it is UTF-32"));
        }
        // Without a byte order mark, the zero byte of an ASCII character shows the order.
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => utf8(bytes)?,
    };
    if text.contains('\0') {
        return Err(invalid_data_error("it contains zero bytes, so it is binary or partly UTF-16"));
    }
    // Concatenated files have a byte order mark at the start of each part.
    let lines = text.trim_end_matches(END_OF_FILE_MARK).split_inclusive('\n');
    let text: String = lines.map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect();
    Ok(text.replace("\r\n", "\n"))
}

fn utf8(bytes: &[u8]) -> io::Result<String> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let line =
            bytes.iter().take(error.valid_up_to()).filter(|byte| **byte == b'\n').count() + 1;
        invalid_data_error(&format!("line {line} is in another encoding, such as Windows-1252"))
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok()
        .filter(|_| rest.is_empty())
        .ok_or_else(|| invalid_data_error("it is not valid UTF-16"))
}

fn invalid_data_error(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{reason}; save it as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "zone = \"Zürich 🏔\"\nnode_id = 1\n";

    #[test]
    fn every_form_gives_the_same_text() {
        let windows = TEXT.replace('\n', "\r\n");
        let concatenated = format!("\u{feff}{}\u{1a}", windows.replacen('\n', "\n\u{feff}", 1));
        for text in [TEXT, &windows, &format!("\u{feff}{windows}"), &concatenated] {
            assert_eq!(decode(text.as_bytes()).unwrap(), TEXT, "{text:?}");
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = text.encode_utf16().flat_map(order).collect();
                assert_eq!(decode(&bytes).unwrap(), TEXT, "{bytes:?}");
            }
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn what_would_have_to_be_guessed_is_refused() {
        for (bytes, reason) in [
            (&b"hush\nZ\xfcrich"[..], "line 2 is in another encoding"),
            (b"\xff\xfe\0\0h\0\0\0", "UTF-32"),
            (b"\xff\xfeh\0u", "not valid UTF-16"),
            (b"\xff\xfe\0\xd8", "not valid UTF-16"),
            (b"hush\nm\0o\0r\0e\0", "partly UTF-16"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.contains(reason) && error.ends_with("save it as UTF-8"), "{error}");
            assert!(!error.contains("hush"), "{error}");
        }
    }
}
