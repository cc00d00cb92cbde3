//! The one reader of the files that operators name: configuration, secrets, keys, certificates, policies, scenarios and
//! reports. It defines their size limits, which `docs/reference/input-limits.md` states.
//!
//! It accepts what editors and shells on Windows produce: CRLF, a byte order mark, and UTF-16.
//!
//! # Invariants
//!
//! - An error never quotes the content, which may be a secret.
//! - A regular file over its limit is not read. A pipe or a device is read only until it exceeds the limit.
//! - A legacy code page is refused, not guessed.
//!
//! Tested below, and for each kind of file by `tests/operations/node/test_host.py`.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The limit of a file that has no other. Parsing TOML takes up to 50 times the size of the text.
pub const FILE_BYTES_MAX: u64 = 4 << 20;
/// The limit of a backup plan. It is half of what the admin API accepts, because JSON needs more escapes than TOML.
pub const PLAN_BYTES_MAX: u64 = 512 << 10;
/// The limit of a file that Meridian wrote, such as a report, which grows with the number of tables and trials.
pub const GENERATED_BYTES_MAX: u64 = 128 << 20;
const BYTE_ORDER_MARK: char = '\u{feff}';
/// What `copy a+b` of `cmd.exe` appends.
const END_OF_FILE_MARK: char = '\u{1a}';

/// Reads a text file of at most [`FILE_BYTES_MAX`]; see [`decode`].
pub fn read(file: impl AsRef<Path>) -> io::Result<String> {
    read_within(file.as_ref(), FILE_BYTES_MAX)
}

/// Reads a text file that has another limit.
pub fn read_within(file: &Path, bytes_max: u64) -> io::Result<String> {
    decode(&read_bytes(file, bytes_max)?)
}

/// Reads a file that may be binary. Fails with [`ErrorKind::FileTooLarge`] if it has more than `bytes_max`.
pub fn read_bytes(file: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = File::open(file)?;
    let mut bytes = Vec::new();
    if file.metadata()?.len() > bytes_max
        || file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max
    {
        return Err(too_large_error(bytes_max));
    }
    Ok(bytes)
}

pub fn too_large_error(bytes_max: u64) -> io::Error {
    let limit = match bytes_max >> 20 {
        0 => format!("{} KiB", bytes_max >> 10),
        mebibytes => format!("{mebibytes} MiB"),
    };
    io::Error::new(ErrorKind::FileTooLarge, format!("it is larger than the limit of {limit}"))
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
    let lines = lines.map(|line| line.trim_start_matches(BYTE_ORDER_MARK));
    Ok(lines.map(|line| line.replace("\r\n", "\n")).collect())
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

    #[test]
    fn a_file_or_a_device_over_the_limit_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1024).unwrap();
        assert_eq!(read_bytes(file.path(), 1024).unwrap().len(), 1024);
        file.as_file().set_len(1025).unwrap();
        let error = read_bytes(file.path(), 1024).unwrap_err();
        assert_eq!(error.to_string(), "it is larger than the limit of 1 KiB");
        let error = read("/dev/zero").unwrap_err();
        assert_eq!(error.to_string(), "it is larger than the limit of 4 MiB");
    }
}
