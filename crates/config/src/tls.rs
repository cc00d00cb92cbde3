//! The section `[tls]` of nodes and routers.
//!
//! # Invariants
//!
//! - Without the section, or with the mode `off` everywhere, no file is read.
//! - In any other mode, the files must exist, match each other, and belong to this node or router.
//!
//! Tested by `tls_tests.rs`.

use super::field::{Field, FieldDoc, Validator, doc};
use meridian_client::tls::{Encryption, FileProblem, Holder, Tls, TlsFile, TlsFiles, TlsMode};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const MODES: &str = "`\"off\"`, `\"optional\"` or `\"required\"`";
const CERTIFICATE: &str = "tls.certificate_file";
const KEY: &str = "tls.key_file";
const AUTHORITY: &str = "tls.authority_file";

pub(super) const MODE: FieldDoc = doc(
    "tls.mode",
    MODES,
    "`\"off\"`",
    "`optional` accepts TLS and plaintext on the same port, and uses TLS if the other side supports it. `required` rejects plaintext. See [Certificates](../operations/certificates.md).",
);
pub(super) const CLIENTS: FieldDoc =
    doc("tls.clients", MODES, "`tls.mode`", "TLS mode for the DynamoDB API.");
pub(super) const ADMIN: FieldDoc =
    doc("tls.admin", MODES, "`tls.mode`", "TLS mode for the admin listener.");
pub(super) const PEERS: FieldDoc = doc(
    "tls.peers",
    MODES,
    "`tls.mode`",
    "TLS mode between nodes, which authenticate each other with certificates.",
);
pub(super) const NODES: FieldDoc = doc(
    "tls.nodes",
    MODES,
    "`tls.mode`",
    "TLS mode for connections to nodes, on which the router presents its certificate.",
);
pub(super) const CERTIFICATE_FILE: FieldDoc = doc(
    CERTIFICATE,
    "a path to a certificate, PEM or DER, followed by any intermediate certificates",
    "none",
    "This process's certificate. Required unless all modes are `off`. All three TLS files are reloaded on SIGHUP, or within a minute of a change.",
);
pub(super) const KEY_FILE: FieldDoc = doc(
    KEY,
    "a path to a private key without a passphrase, PEM or DER",
    "none",
    "The certificate's private key.",
);
pub(super) const AUTHORITY_FILE: FieldDoc = doc(
    AUTHORITY,
    "a path to one or more certificates, PEM or DER",
    "none",
    "The authorities that sign the certificates of nodes and routers. Required unless only clients and the admin listener are encrypted.",
);

/// The section before validation.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct RawTls {
    mode: Field<String>,
    clients: Field<String>,
    admin: Field<String>,
    peers: Field<String>,
    nodes: Field<String>,
    certificate_file: Field<PathBuf>,
    key_file: Field<PathBuf>,
    authority_file: Field<PathBuf>,
    #[serde(flatten)]
    unknown: BTreeMap<String, toml::Value>,
}

/// The TLS mode of each kind of connection, and the certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// Connections of clients.
    pub clients: TlsMode,
    /// Connections to the admin listener.
    pub admin: TlsMode,
    /// A router's connections to nodes, or a node's connections with its peers.
    pub nodes: TlsMode,
    pub certificate_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub authority_file: Option<PathBuf>,
    /// The contents of the files; `None` if all modes are off.
    pub tls: Option<Tls>,
}

impl TlsConfig {
    /// The same mode everywhere, with files that were read already.
    pub fn everywhere(mode: TlsMode, tls: Tls) -> Self {
        let TlsFiles { certificate, key, authority } = tls.files();
        TlsConfig {
            clients: mode,
            admin: mode,
            nodes: mode,
            certificate_file: Some(certificate),
            key_file: Some(key),
            authority_file: authority,
            tls: Some(tls),
        }
    }

    pub fn for_clients(&self) -> Option<Encryption> {
        self.encryption(self.clients)
    }

    pub fn for_admin(&self) -> Option<Encryption> {
        self.encryption(self.admin)
    }

    pub fn for_nodes(&self) -> Option<Encryption> {
        self.encryption(self.nodes)
    }

    fn encryption(&self, mode: TlsMode) -> Option<Encryption> {
        let tls = self.tls.clone().filter(|_| mode != TlsMode::Off)?;
        Some(Encryption { tls, is_required: mode == TlsMode::Required })
    }

    /// Logs a warning for the listeners that accept unencrypted connections from other machines.
    pub(super) fn warn(&self, listeners: &[(&str, SocketAddr, TlsMode)]) {
        let is_exposed = |(_, address, mode): &&(&str, SocketAddr, TlsMode)| {
            *mode == TlsMode::Off && !address.ip().is_loopback()
        };
        let open: Vec<&str> = listeners.iter().filter(is_exposed).map(|(name, ..)| *name).collect();
        if !open.is_empty() {
            let listeners = open.join(", ");
            tracing::warn!(
                listeners,
                "not encrypted: keep them in a private network, or set [tls]"
            );
        }
    }

    /// Renders the section as TOML lines. `nodes` is the name of the setting for connections with nodes.
    pub(super) fn lines(&self, nodes: &str, quoted: fn(&str) -> String) -> Vec<String> {
        if *self == TlsConfig::default() {
            return Vec::new();
        }
        let modes = [("clients", self.clients), ("admin", self.admin), (nodes, self.nodes)];
        let files = [
            ("certificate_file", &self.certificate_file),
            ("key_file", &self.key_file),
            ("authority_file", &self.authority_file),
        ];
        let path = |file: &Path| quoted(&file.display().to_string());
        let modes = modes.into_iter().map(|(name, mode)| format!("{name} = \"{}\"", mode.name()));
        let files = files
            .into_iter()
            .filter_map(|(name, file)| Some(format!("{name} = {}", path(file.as_deref()?))));
        std::iter::once("\n[tls]".to_owned()).chain(modes).chain(files).collect()
    }
}

/// Reads the section. `nodes` describes the mode of connections with nodes, and `check` validates
/// the certificate's holder if the certificate is presented to nodes.
pub(super) fn tls(
    validator: &mut Validator,
    section: Field<RawTls>,
    nodes: &FieldDoc,
    check: impl FnOnce(&Holder) -> Result<(), String>,
) -> TlsConfig {
    let raw = validator.optional("tls", section).unwrap_or_default();
    let (nodes_mode, other) =
        if nodes.name == PEERS.name { (raw.peers, raw.nodes) } else { (raw.nodes, raw.peers) };
    let other =
        (other != Field::Absent).then(|| if nodes.name == PEERS.name { NODES } else { PEERS });
    let unknown = raw.unknown.keys().map(|name| format!("tls.{name}"));
    let unknown: Vec<String> = unknown.chain(other.map(|doc| doc.name.to_owned())).collect();
    validator.reject_unknown(unknown.iter());
    let mut mode = |doc: &FieldDoc, field, default| match field {
        Field::Absent => default,
        given => validator.parsed(doc.name, given).unwrap_or(default),
    };
    let everywhere = mode(&MODE, raw.mode, TlsMode::Off);
    let mut config = TlsConfig {
        clients: mode(&CLIENTS, raw.clients, everywhere),
        admin: mode(&ADMIN, raw.admin, everywhere),
        nodes: mode(nodes, nodes_mode, everywhere),
        certificate_file: validator.optional(CERTIFICATE, raw.certificate_file),
        key_file: validator.optional(KEY, raw.key_file),
        authority_file: validator.optional(AUTHORITY, raw.authority_file),
        tls: None,
    };
    if [config.clients, config.admin, config.nodes] != [TlsMode::Off; 3] {
        config.tls = files(validator, &config).and_then(|files| {
            read(files, config.nodes != TlsMode::Off, check)
                .map_err(|problem| validator.problem(setting(problem.file), problem.text))
                .ok()
        });
    }
    config
}

fn setting(file: TlsFile) -> &'static str {
    match file {
        TlsFile::Certificate => CERTIFICATE,
        TlsFile::Key => KEY,
        TlsFile::Authority => AUTHORITY,
    }
}

/// The TLS files, if all required ones are configured.
fn files(validator: &mut Validator, config: &TlsConfig) -> Option<TlsFiles> {
    for (name, file) in [(CERTIFICATE, &config.certificate_file), (KEY, &config.key_file)] {
        if file.is_none() && validator.has_no_error(name) {
            validator.problem(name, "is required, because not all modes under [tls] are \"off\"");
        }
    }
    Some(TlsFiles {
        certificate: config.certificate_file.clone()?,
        key: config.key_file.clone()?,
        authority: config.authority_file.clone(),
    })
}

fn read(
    files: TlsFiles,
    is_presented_to_nodes: bool,
    check: impl FnOnce(&Holder) -> Result<(), String>,
) -> Result<Tls, FileProblem> {
    let certificate = files.certificate.clone();
    let tls = Tls::read(files)?;
    if is_presented_to_nodes {
        check(&tls.between_nodes()?).map_err(|text| FileProblem {
            file: TlsFile::Certificate,
            text: format!("{} {text}", certificate.display()),
        })?;
    }
    Ok(tls)
}
