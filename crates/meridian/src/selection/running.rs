//! The records through which commands find the user's running `dev` and playgrounds.
//!
//! # Invariants
//!
//! - A server holds a lock on its record for as long as it lives. An unlocked record is stale, however the server
//!   ended, and is deleted by whoever finds it.
//! - Records are written and believed only in a directory that belongs to the user and that nobody else can use.

use meridian_runtime::os;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The extension of a record, which is also the version of its format.
const EXTENSION: &str = "v1";

/// A running `dev` or playground.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// The command that runs it.
    pub name: String,
    /// The URL for clients.
    pub endpoint: String,
    /// The absolute path of the directory with its cluster file.
    pub directory: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Record {
    server: Server,
    network: String,
}

/// Keeps a server discoverable until it is dropped.
pub struct Registration {
    path: PathBuf,
    _locked: File,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

pub fn register(directory: &Path, server: Server) -> io::Result<Registration> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    if !is_private(directory) {
        return Err(io::Error::other("other users have access to the directory"));
    }
    // Listing deletes stale records, which would otherwise pile up under a test suite that kills its servers.
    list(directory);
    // The file is locked before it gets its extension, so that nobody finds it unlocked.
    let mut file = tempfile::Builder::new().prefix("server-").tempfile_in(directory)?;
    file.as_file().lock()?;
    file.write_all(&serde_json::to_vec(&Record { server, network: network() })?)?;
    let path = file.path().with_extension(EXTENSION);
    Ok(Registration { _locked: file.persist(&path)?, path })
}

/// The servers that are running, ordered by their directories.
pub fn list(directory: &Path) -> Vec<Server> {
    if !is_private(directory) {
        return Vec::new();
    }
    let network = network();
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let records = entries.filter_map(|entry| read_live(&entry.path()));
    let mut servers =
        Vec::from_iter(records.filter(|it| it.network == network).map(|it| it.server));
    servers.sort_by(|one, other| one.directory.cmp(&other.directory));
    servers
}

fn read_live(path: &Path) -> Option<Record> {
    if path.extension()? != EXTENSION {
        return None;
    }
    let file = File::open(path).ok()?;
    // The lock is shared, so that two readers do not mistake each other for the server.
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => serde_json::from_reader(io::BufReader::new(file)).ok(),
        Err(TryLockError::Error(_)) => None,
        Ok(()) => {
            let _ = fs::remove_file(path);
            None
        }
    }
}

fn is_private(directory: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    fs::metadata(directory).is_ok_and(|it| it.uid() == user && it.mode() & 0o077 == 0)
}

/// Identifies this process's loopback interface. Hosts and containers that share a home directory have their own, on
/// which the same port belongs to another server.
fn network() -> String {
    let boot = os::boot_id().unwrap_or_default();
    let namespace = os::network_namespace(None).unwrap_or_default();
    format!("{boot} {}", namespace.display())
}
