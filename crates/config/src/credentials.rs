//! The access keys of a node's `credentials_file`.

mod file;

use meridian_api::identities::KnownKey;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};

/// Access keys by their id.
type Keys = BTreeMap<String, Arc<KnownKey>>;

/// The access keys of a file; clones share them.
#[derive(Clone)]
pub struct Credentials(Arc<RwLock<Keys>>);

impl Credentials {
    /// Reads a TOML file of `[[credential]]` tables, and the policies that they name.
    ///
    /// The error describes the problem, and never contains a secret.
    pub fn read(path: &Path) -> Result<Self, String> {
        let text = meridian_client::operator_file::read(path)
            .map_err(|e| format!("cannot be read: {e}"))?;
        let folder = path.parent().unwrap_or(Path::new(""));
        Self::parse(&text, folder)
    }

    /// Parses the text of such a file. The paths of policies are relative to `folder`.
    pub fn parse(text: &str, folder: &Path) -> Result<Self, String> {
        file::parse(text, folder).map(|keys| Credentials(Arc::new(RwLock::new(keys))))
    }

    pub fn get(&self, key: &str) -> Option<Arc<KnownKey>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(key).cloned()
    }

    pub fn ids(&self) -> Vec<String> {
        self.all().into_keys().collect()
    }

    fn all(&self) -> Keys {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the access keys with those of `other`, in all clones.
    pub fn replace(&self, other: &Credentials) {
        let new = other.all();
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = new;
    }
}

impl PartialEq for Credentials {
    fn eq(&self, other: &Self) -> bool {
        self.all() == other.all()
    }
}

impl Eq for Credentials {}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.all().keys()).finish()
    }
}
