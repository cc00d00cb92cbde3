//! The secret that the nodes, routers and operators of a cluster share.
//!
//! # Invariants
//!
//! - It prints as `<hidden>`.
//! - If both [`Secret::read`] and [`Secret::read_first_line`] accept a file, they return the same secret.
//!
//! Tested below.

use std::fmt;
use std::path::Path;

use anyhow::Context as _;

/// The shortest secret that nodes and routers accept.
const SECRET_BYTES_MIN: usize = 16;

/// A secret that is never printed. During a rotation, a secondary secret is accepted too.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    primary: String,
    secondary: Option<String>,
}

impl Secret {
    pub fn new(secret: impl Into<String>) -> Secret {
        Secret { primary: secret.into(), secondary: None }
    }

    /// The primary secret, which this process uses to authenticate itself.
    pub fn reveal(&self) -> &str {
        &self.primary
    }

    /// The secrets that are accepted from others: the primary, then the secondary.
    pub fn accepted(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.primary.as_str()).chain(self.secondary.as_deref())
    }

    /// Reads a secret from a file, without the line ending. A second line is the secondary secret.
    ///
    /// Fails if the file is unreadable, a line is shorter than 16 bytes, or there are more than two lines.
    pub fn read(file: &Path) -> Result<Secret, String> {
        let text = crate::operator_file::read(file).map_err(|e| format!("cannot be read: {e}"))?;
        let lines: Vec<&str> = text.trim_end_matches(['\n', '\r']).lines().collect();
        if lines.iter().any(|line| line.len() < SECRET_BYTES_MIN) || lines.is_empty() {
            return Err(format!("contains fewer than {SECRET_BYTES_MIN} bytes"));
        }
        let is_printable = lines.iter().all(|line| line.chars().all(|c| c.is_ascii_graphic()));
        match lines.as_slice() {
            [primary] if is_printable => Ok(Secret::new(*primary)),
            [primary, secondary] if is_printable => Ok(Secret {
                primary: (*primary).to_owned(),
                secondary: Some((*secondary).to_owned()),
            }),
            _ => Err(
                "must hold one line of printable ASCII without spaces, or two while the secret \
                      is changed"
                    .to_owned(),
            ),
        }
    }

    /// Reads and trims the first line of a file, without validating it. `drill` and `verify` use this.
    pub fn read_first_line(file: &Path) -> anyhow::Result<Secret> {
        let text = crate::operator_file::read(file)
            .with_context(|| format!("cannot read the cluster secret {}", file.display()))?;
        let line = text.lines().next().unwrap_or_default().trim();
        anyhow::ensure!(!line.is_empty(), "{} contains no cluster secret", file.display());
        Ok(Secret::new(line))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reader_accepts_what_it_always_has() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("secret");
        let long = "x".repeat(5000);
        for (text, whole, first_line) in [
            ("correct-horse-battery", Some("correct-horse-battery"), Some("correct-horse-battery")),
            ("0123456789abcdef\r\n\n", Some("0123456789abcdef"), Some("0123456789abcdef")),
            (&long, Some(&*long), Some(&*long)),
            ("short\n", None, Some("short")),
            (" 0123456789abcdef \n", None, Some("0123456789abcdef")),
            ("0123456789abcdef\nof the cluster\n", None, Some("0123456789abcdef")),
            (
                "0123456789abcdef\r\nabcdef0123456789\r\n",
                Some("0123456789abcdef"),
                Some("0123456789abcdef"),
            ),
            ("0123456789abcdef\nshort\n", None, Some("0123456789abcdef")),
            (
                "0123456789abcdef\nabcdef0123456789\n0123456789abcdef\n",
                None,
                Some("0123456789abcdef"),
            ),
            ("\n0123456789abcdef\n", None, None),
            ("\n", None, None),
        ] {
            std::fs::write(&file, text).unwrap();
            let read = Secret::read(&file).ok();
            assert_eq!(read.as_ref().map(Secret::reveal), whole, "{text:?}");
            let read = Secret::read_first_line(&file).ok();
            assert_eq!(read.as_ref().map(Secret::reveal), first_line, "{text:?}");
        }
        let missing = folder.path().join("missing");
        assert!(Secret::read(&missing).unwrap_err().starts_with("cannot be read"));
        assert!(Secret::read_first_line(&missing).is_err());
    }

    #[test]
    fn a_secret_is_hidden() {
        assert_eq!(format!("{:?}", Secret::new("correct-horse-battery")), "<hidden>");
    }
}
