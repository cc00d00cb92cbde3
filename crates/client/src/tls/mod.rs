//! TLS for all network connections: loading certificates, identifying their holders, trusted
//! authorities, and optionally encrypted streams.
//!
//! # Invariants
//!
//! - Files are fully read and validated before use. If a new file is invalid, the old one stays in
//!   effect.
//! - A peer that presents a certificate has proved that it owns the key, and a trusted authority
//!   has signed the certificate.
//! - A connection keeps the certificates with which it was established.
//!
//! `holder` identifies a certificate's holder, `files` and `validity` parse certificates, `issue`
//! generates them, `own` holds those of this process, `trust` configures the tools, `stream`
//! carries bytes, and `failure` explains errors.
//!
//! Tested by `tests.rs`.

pub mod directory;
mod failure;
mod files;
mod holder;
mod issue;
mod own;
mod signing_key;
mod stream;
#[cfg(test)]
mod tests;
mod trust;
mod validity;
mod verify;

pub use failure::explain;
pub use files::{certificates_in, key_in};
pub use holder::{ClusterName, Holder, Part, Role};
pub use issue::{Authority, Issued};
pub use own::{Encryption, FileProblem, Tls, TlsFile, TlsFiles};
pub use stream::{Encrypted, Failure, MaybeTls, accept, connect};
pub use trust::Trust;
pub use validity::Validity;
pub use verify::provider;

pub use rustls::client::ClientConfig;
pub use rustls::pki_types::ServerName;

use std::str::FromStr;

/// Whether connections are encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TlsMode {
    /// Connections are never encrypted.
    #[default]
    Off,
    /// Connections are encrypted if the peer also supports TLS. This mode is for the transition between the other two.
    Optional,
    /// Connections are always encrypted. A peer without TLS is refused.
    Required,
}

impl TlsMode {
    /// The name in configuration files.
    pub fn name(self) -> &'static str {
        match self {
            TlsMode::Off => "off",
            TlsMode::Optional => "optional",
            TlsMode::Required => "required",
        }
    }
}

impl FromStr for TlsMode {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let known = [TlsMode::Off, TlsMode::Optional, TlsMode::Required];
        known.into_iter().find(|mode| mode.name() == text).ok_or(())
    }
}
