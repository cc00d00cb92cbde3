//! The files that the packages contain, laid out as below `/usr` or `/usr/local`.
//!
//! # Invariants
//!
//! - Of a git checkout, only tracked files are packaged, so a secret or an inventory that was left
//!   in it is not.

use super::binary::Binary;
use super::{files, licenses, tools};
use crate::root;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

pub const DOCUMENTS: &str = "share/doc/meridian";
pub const ZSH_COMPLETIONS: &str = "share/zsh/site-functions";

/// Files and directories of the checkout, and their places in a package.
const SHIPPED: [(&str, &str); 10] = [
    ("CHANGELOG.md", "share/doc/meridian/CHANGELOG.md"),
    ("LICENSE", "share/doc/meridian/LICENSE"),
    ("deploy/ansible", "share/meridian/ansible"),
    ("deploy/drills", "share/meridian/drills"),
    ("deploy/helm", "share/meridian/helm"),
    ("deploy/prometheus", "share/meridian/prometheus"),
    ("deploy/systemd", "lib/systemd/system"),
    ("deploy/terraform", "share/meridian/terraform"),
    ("deploy/topology.toml", "share/meridian/topology.toml"),
    ("docs", DOCUMENTS),
];

pub struct Payload {
    pub binary: Binary,
    /// The directory that holds the files.
    pub prefix: PathBuf,
    /// The modification time of every packaged file, in seconds since 1970.
    pub timestamp: u64,
}

impl Payload {
    pub fn assemble(binary: Binary, prefix: &Path) -> Result<Self> {
        let payload = Self { binary, prefix: prefix.to_owned(), timestamp: timestamp()? };
        let version = &payload.binary.version;
        let own_version = env!("CARGO_PKG_VERSION");
        if version != own_version {
            eprintln!(
                "warning: the binary has version {version}, but the license list, the units and \
                 the documentation are those of this checkout, {own_version}"
            );
        }
        files::copy(&payload.binary.path, &payload.program())?;
        files::write(&payload.document(licenses::FILE), licenses::list()?)?;
        for (from, to) in SHIPPED {
            copy_from_checkout(from, &prefix.join(to))?;
        }
        payload.generate_completions()?;
        payload.generate_manual()?;
        Ok(payload)
    }

    pub fn program(&self) -> PathBuf {
        self.prefix.join("bin/meridian")
    }

    pub fn document(&self, name: &str) -> PathBuf {
        self.prefix.join(DOCUMENTS).join(name)
    }

    fn generate_completions(&self) -> Result<()> {
        for (shell, directory, name) in [
            ("bash", "share/bash-completion/completions", "meridian"),
            ("fish", "share/fish/vendor_completions.d", "meridian.fish"),
            ("zsh", ZSH_COMPLETIONS, "_meridian"),
        ] {
            let script = tools::output(Command::new(self.program()).args(["completion", shell]))?;
            files::write(&self.prefix.join(directory).join(name), script)?;
        }
        Ok(())
    }

    fn generate_manual(&self) -> Result<()> {
        let directory = self.prefix.join("share/man/man1");
        tools::output(Command::new(self.program()).args(["man", "--out"]).arg(&directory))?;
        for page in files::list(&directory)? {
            files::compress(&directory.join(page))?;
        }
        Ok(())
    }
}

/// The output of a git command; none in an unpacked source archive.
fn git(arguments: &[&str]) -> Result<Option<String>> {
    let root = root()?;
    let run = || tools::output(Command::new("git").current_dir(&root).args(arguments));
    root.join(".git").exists().then(run).transpose()
}

fn copy_from_checkout(name: &str, to: &Path) -> Result<()> {
    let from = root()?.join(name);
    if from.is_file() {
        return files::copy(&from, to);
    }
    let Some(tracked) = git(&["ls-files", "-z", "--", name])? else {
        return if from.exists() { files::copy_tree(&from, to) } else { Ok(()) };
    };
    for file in tracked.split_terminator('\0') {
        let relative = Path::new(file).strip_prefix(name)?;
        let from = from.join(relative);
        let to = to.join(relative);
        // Git tracks a link to a directory as one file.
        if from.is_dir() { files::copy_tree(&from, &to) } else { files::copy(&from, &to) }?;
    }
    Ok(())
}

/// `SOURCE_DATE_EPOCH`, or the time of the last commit, or that of the changelog in a source archive.
fn timestamp() -> Result<u64> {
    if let Ok(given) = std::env::var("SOURCE_DATE_EPOCH") {
        return given.parse().context("SOURCE_DATE_EPOCH must be a number of seconds since 1970");
    }
    if let Some(committed) = git(&["log", "-1", "--no-show-signature", "--format=%ct"])? {
        return Ok(committed.trim().parse()?);
    }
    let modified = root()?.join("CHANGELOG.md").metadata()?.modified()?;
    Ok(modified.duration_since(UNIX_EPOCH)?.as_secs())
}
