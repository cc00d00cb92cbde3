//! A directory with a certificate authority and the certificates that it issued.
//!
//! # Invariants
//!
//! - Only its owner can read a private key.
//! - An existing file is replaced only on request, and then atomically.
//!
//! Tested through `meridian cert`.

use super::holder::{ClusterName, Holder, Part};
use super::issue::{Authority, Issued};
use super::own::TlsFiles;
use anyhow::{Context, anyhow, ensure};
use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

const KEY_MODE: u32 = 0o600;
const CERTIFICATE_MODE: u32 = 0o644;
/// The name of the authority's files, without their extensions.
pub const AUTHORITY: &str = "ca";

pub struct Directory {
    pub path: PathBuf,
    pub may_replace: bool,
}

impl Directory {
    /// The paths of the certificate and its key.
    pub fn files(&self, name: &str) -> [PathBuf; 2] {
        ["crt", "key"].map(|extension| self.path.join(format!("{name}.{extension}")))
    }

    pub fn issue(&self, name: &str, part: Part, hosts: &[String], days: u32) -> anyhow::Result<()> {
        self.check(name)?;
        let [certificate, key] = self.files(AUTHORITY);
        ensure!(
            certificate.exists(),
            "{} does not exist; create it with `meridian cert ca CLUSTER`, or give its directory with --dir",
            certificate.display()
        );
        let authority = Authority::read(&certificate, &key).map_err(anyhow::Error::msg)?;
        let holder = Holder { cluster: authority.cluster().clone(), part };
        let issued = authority.issue(&holder, hosts, days).map_err(anyhow::Error::msg)?;
        self.write(name, &issued)
    }

    /// Fails if a file exists and may not be replaced.
    pub fn check(&self, name: &str) -> anyhow::Result<()> {
        let existing = self.files(name).into_iter().find(|file| !self.may_replace && file.exists());
        let Some(file) = existing else { return Ok(()) };
        Err(anyhow!("{} already exists; --force replaces it", file.display()))
    }

    pub fn write(&self, name: &str, issued: &Issued) -> anyhow::Result<()> {
        std::fs::create_dir_all(&self.path).with_context(|| self.path.display().to_string())?;
        let [certificate, key] = self.files(name);
        self.write_file(&key, &issued.key, KEY_MODE)?;
        self.write_file(&certificate, &issued.certificate, CERTIFICATE_MODE)
    }

    fn write_file(&self, file: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
        let temporary = tempfile::Builder::new()
            .permissions(Permissions::from_mode(mode))
            .tempfile_in(&self.path);
        let written = temporary.and_then(|mut temporary| {
            temporary.write_all(text.as_bytes())?;
            temporary.as_file().sync_all()?;
            let persisted = if self.may_replace {
                temporary.persist(file)
            } else {
                temporary.persist_noclobber(file)
            };
            persisted.map(drop).map_err(|failure| failure.error)
        });
        written.with_context(|| format!("cannot write {}", file.display()))
    }
}

/// Issues a certificate for the loopback addresses, and first creates an authority in `folder` if it has none.
pub fn issue_for_loopback(folder: &Path, name: &str, part: Part) -> anyhow::Result<TlsFiles> {
    let folder = Directory { path: folder.to_owned(), may_replace: true };
    let [authority, _] = folder.files(AUTHORITY);
    if !authority.exists() {
        let cluster = "local".parse::<ClusterName>().map_err(anyhow::Error::msg)?;
        let (_, issued) = Authority::create(&cluster, 3650).map_err(anyhow::Error::msg)?;
        folder.write(AUTHORITY, &issued)?;
    }
    let hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    folder.issue(name, part, &hosts, 365)?;
    let [certificate, key] = folder.files(name);
    Ok(TlsFiles { certificate, key, authority: Some(authority) })
}
