//! The checksums that manifests contain.
//!
//! Tested below, against the output of `md5sum`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use meridian_base::hex;

/// The MD5 of bytes in base64: `md5Checksum` of a data file, the content of a `.md5` or `.checksum` file.
pub fn checksum(bytes: &[u8]) -> String {
    STANDARD.encode(Md5::digest(bytes))
}

/// The ETag that S3 assigns to a multipart upload with a single part: the MD5 of the parts' MD5s, followed by the
/// number of parts.
pub fn etag(bytes: &[u8]) -> String {
    format!("{}-1", hex::encode(&Md5::digest(Md5::digest(bytes))))
}

/// The MD5 of bytes in hexadecimal digits.
pub(crate) fn md5_hex(bytes: &[u8]) -> String {
    hex::encode(&Md5::digest(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_those_of_other_programs() {
        assert_eq!(md5_hex(b"hello\n"), "b1946ac92492d2347c6235b4d2611184");
        assert_eq!(checksum(b"hello\n"), "sZRqySSS0jR8YjW00mERhA==");
        // printf '\xb1\x94...\x84' | md5sum
        assert_eq!(etag(b""), "59adb24ef3cdbe0297f05b395827453f-1");
    }
}
