//! The files in `secrets/`, other than the CA.
//!
//! # Invariants
//!
//! - A secret is generated only if it is absent and no earlier run has used it.
//!
//! Tested by `tests.rs`.

use crate::directory::{Directory, Files, HOSTS, host_file};
use crate::report::Report;
use crate::settings::{ARCHIVE_KEY, CLUSTER_SECRET, DATA_KEY};
use crate::state::State;
use std::path::PathBuf;

pub const CA_KEY: &str = "ca.key";

pub struct Secrets<'a> {
    directory: &'a Directory,
    pub previous: &'a State,
    /// The contents of the secrets that this run uses, by name.
    pub used: Files,
    pub created: Vec<String>,
}

/// The result of loading a secret.
pub enum LoadedSecret {
    /// The secret is stored in this file.
    Stored(PathBuf),
    /// The secret does not exist, and no earlier run has used it.
    Absent,
    /// The secret is missing, empty or unreadable. The error has been reported.
    Unusable,
}

impl<'a> Secrets<'a> {
    pub fn new(directory: &'a Directory, previous: &'a State) -> Self {
        Secrets { directory, previous, used: Files::new(), created: Vec::new() }
    }

    pub fn is_generated(name: &str) -> bool {
        [CLUSTER_SECRET, DATA_KEY, ARCHIVE_KEY].contains(&name)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path(&format!("secrets/{name}"))
    }

    pub fn load(&mut self, name: &str, report: &mut Report) -> LoadedSecret {
        let problem = match self.directory.read(&format!("secrets/{name}")) {
            Ok(Some(bytes)) if bytes.trim_ascii().is_empty() => "is empty".to_owned(),
            Ok(Some(bytes)) => {
                self.used.insert(name.to_owned(), bytes);
                return LoadedSecret::Stored(self.path(name));
            }
            Ok(None) if self.previous.secrets.contains(name) => "is missing".to_owned(),
            Ok(None) => return LoadedSecret::Absent,
            Err(error) => format!("is unreadable ({})", error.root_cause()),
        };
        let advice = "restore it from a backup. It is not regenerated, because the cluster \
                      may depend on it";
        report.error(self.path(name).display(), format_args!("{problem}; {advice}"));
        LoadedSecret::Unusable
    }

    /// Reports a master key that differs from a host's copy, which may be the only remaining copy of the key in use.
    pub fn check_master_keys(&self, report: &mut Report) {
        for name in [DATA_KEY, ARCHIVE_KEY] {
            let Some(key) = self.used.get(name) else { continue };
            let mut copies = self.previous.nodes.iter().map(|node| host_file(&node.address, name));
            let differs = |copy: &String| {
                let found = self.directory.read(copy).ok().flatten();
                found.is_some_and(|found| found.trim_ascii() != key.trim_ascii())
            };
            if let Some(copy) = copies.find(differs) {
                let text = format!(
                    "differs from {copy}; restore it from that copy. To rotate a key, add a new file. If no \
                     host has received the previous key, delete {HOSTS}/ instead"
                );
                report.error(self.path(name).display(), text);
            }
        }
    }

    pub fn create(&mut self, name: &str, text: String) {
        self.used.insert(name.to_owned(), text.into_bytes());
        self.created.push(name.to_owned());
    }

    /// Generates a secret, unless this run already has it.
    pub fn generate(&mut self, name: &str) {
        if !self.used.contains_key(name) {
            self.create(name, random_key());
        }
    }
}

/// 256 random bits, in a format that suits both master keys and the cluster secret.
pub fn random_key() -> String {
    meridian_base::hex::encode(&rand::random::<[u8; 32]>()) + "\n"
}
