//! Certificates and keys in files: PEM with any line ends, or DER.
//!
//! # Invariants
//!
//! - An error describes the problem and its remedy. The caller prefixes it with the file name.
//! - No error quotes a key.
//!
//! Tested by `tests.rs`, and with arbitrary bytes by the fuzz target `certificate`.

use super::validity::Validity;
use crate::operator_file;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::path::Path;

/// The first word of a PEM section in UTF-16 and in UTF-32, in either byte order.
const WIDE_BEGINNINGS: [&str; 2] = ["B\0E\0G\0I\0N", "B\0\0\0E\0\0\0G\0\0\0I\0\0\0N"];

/// Reads the certificates of a file, in order. A file without any is an error.
pub(super) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    certificates_in(read(file)?)
}

/// Finds the certificates in the content of a file.
pub fn certificates_in(bytes: Vec<u8>) -> Result<Vec<CertificateDer<'static>>, String> {
    if !contains_text(&bytes, "-----BEGIN ") {
        let certificate = CertificateDer::from(bytes);
        return match Validity::of(&certificate) {
            Some(_) => Ok(vec![certificate]),
            None => Err("contains no certificate in PEM or DER format; convert a .p12 or .pfx \
                         file with `openssl pkcs12 -in FILE -out NEW -nodes`"
                .to_owned()),
        };
    }
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let found = found.map_err(|error| format!("has a damaged PEM section: {error}"))?;
    if found.is_empty() {
        let problem = if contains_text(&bytes, "PRIVATE KEY-----") {
            "contains a private key but no certificate; check whether the two files are swapped"
        } else {
            "contains no BEGIN CERTIFICATE section"
        };
        return Err(problem.to_owned());
    }
    match found.iter().position(|certificate| Validity::of(certificate).is_none()) {
        Some(index) => Err(format!("has a damaged certificate at position {}", index + 1)),
        None => Ok(found),
    }
}

/// Reads the private key of a file.
pub(super) fn key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    key_in(read(file)?)
}

/// Finds the private key in the content of a file.
pub fn key_in(bytes: Vec<u8>) -> Result<PrivateKeyDer<'static>, String> {
    if contains_text(&bytes, "BEGIN ENCRYPTED PRIVATE KEY")
        || contains_text(&bytes, "Proc-Type: 4,ENCRYPTED")
    {
        return Err("is encrypted with a passphrase, which is not supported; remove it with \
                    `openssl pkey -in FILE -out NEW`, and make the file readable only by the process"
            .to_owned());
    }
    if contains_text(&bytes, "-----BEGIN ") {
        return PrivateKeyDer::from_pem_slice(&bytes).map_err(|_| {
            if contains_text(&bytes, "BEGIN CERTIFICATE") {
                "contains a certificate but no private key; check whether the two files are swapped"
                    .to_owned()
            } else {
                "contains no complete BEGIN PRIVATE KEY section".to_owned()
            }
        });
    }
    let found = PrivateKeyDer::try_from(bytes);
    found.map_err(|_| "contains no private key in PEM or DER format".to_owned())
}

fn read(file: &Path) -> Result<Vec<u8>, String> {
    let unreadable = |error| format!("cannot be read: {error}");
    let bytes =
        operator_file::read_bytes(file, operator_file::FILE_BYTES_MAX).map_err(unreadable)?;
    match operator_file::decode(&bytes) {
        Ok(text) if text.is_empty() => Err("is empty".to_owned()),
        // A chain that was joined from several files has a byte order mark before each, and the PEM parser would silently
        // skip such a section. It would also skip one that is in UTF-16 or UTF-32.
        Ok(text) if text.contains("-----BEGIN ") => Ok(text.replace('\u{feff}', "").into_bytes()),
        Err(error) if WIDE_BEGINNINGS.iter().any(|begin| contains_text(&bytes, begin)) => {
            Err(unreadable(error))
        }
        // DER, or PEM with comments in a legacy code page.
        Ok(_) | Err(_) => Ok(bytes),
    }
}

fn contains_text(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|part| part == text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator_file::saved_forms;

    const SECTION: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

    #[test]
    fn no_section_of_a_chain_is_skipped_because_of_its_encoding() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in saved_forms::accepted(SECTION) {
            std::fs::write(file.path(), bytes.repeat(2)).unwrap();
            assert_eq!(read(file.path()).unwrap(), SECTION.repeat(2).into_bytes());
        }
        for (bytes, cause) in saved_forms::refused(SECTION) {
            if bytes.contains(&0) {
                std::fs::write(file.path(), bytes).unwrap();
                assert!(read(file.path()).unwrap_err().contains(cause), "{cause}");
            }
        }
    }
}
