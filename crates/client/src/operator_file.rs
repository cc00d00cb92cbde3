//! The one reader of the files that operators name: configuration, secrets, keys, certificates, policies, scenarios and
//! reports. It defines their size limits, which `docs/reference/input-limits.md` states.
//!
//! It accepts what editors and shells on Windows produce: CRLF, and UTF-8 or UTF-16 with a byte order mark.
//!
//! # Invariants
//!
//! - An error never quotes the content, which may be a secret.
//! - A regular file over its limit is not read. A pipe or a device is read only until it exceeds the limit.
//! - An encoding is never guessed. A file without a byte order mark is UTF-8, or is refused.
//!
//! Tested below, and for each kind of file by `tests/operations/node/test_host.py`.

pub mod saved_forms;

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The limit of a file that has no other. Parsing TOML takes up to 50 times the size of the text.
pub const FILE_BYTES_MAX: u64 = 4 << 20;
/// The limit of a backup plan. It is half of what the admin API accepts, because JSON needs more escapes than TOML.
pub const PLAN_BYTES_MAX: u64 = 512 << 10;
/// The limit of a file that Meridian wrote, such as a report, which grows with the number of tables and trials.
pub const GENERATED_BYTES_MAX: u64 = 128 << 20;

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

/// Decodes UTF-8, or the encoding that a byte order mark names, to text with LF line endings.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // ASCII text in these encodings decodes without an error, and would silently change a secret.
    if text.contains('\0') {
        return Err(invalid_data_error(
            "it contains NUL characters, so it is UTF-16 without a byte order mark, UTF-32 or binary",
        ));
    }
    if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        let line = valid.matches('\n').count() + 1;
        return Err(invalid_data_error(&format!(
            "line {line} is not valid {}, so it is damaged or in another encoding, such as Windows-1252",
            encoding.name()
        )));
    }
    Ok(text.replace("\r\n", "\n"))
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
        for bytes in saved_forms::accepted(TEXT) {
            assert_eq!(decode(&bytes).unwrap(), TEXT, "{bytes:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn what_would_have_to_be_guessed_is_refused() {
        let mut forms = saved_forms::refused("hush\nZürich");
        forms.extend([
            (b"hush\nZ\xfcrich".to_vec(), "line 2 is not valid UTF-8"),
            (b"\xff\xfeh\0u".to_vec(), "not valid UTF-16LE"),
            (b"\xfe\xff\xd8\0".to_vec(), "not valid UTF-16BE"),
            (b"hush\nm\0o\0r\0e\0".to_vec(), "NUL"),
        ]);
        for (bytes, reason) in forms {
            let error = decode(&bytes).unwrap_err().to_string();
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
