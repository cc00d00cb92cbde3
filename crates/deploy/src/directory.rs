//! The output directory.
//!
//! # Invariants
//!
//! - Only the owner can read what is written.
//! - A file is replaced atomically and durably, and only if its contents differ.
//! - One run at a time uses a directory.
//!
//! Tested by `tests.rs`.

use crate::address::Address;
use anyhow::{Context, bail};
use meridian_client::operator_file::{self, GENERATED_BYTES_MAX};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

pub const HOSTS: &str = "hosts";
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// Contents by relative path.
pub type Files = BTreeMap<String, Vec<u8>>;

pub fn host_file(host: &Address, name: &str) -> String {
    format!("{HOSTS}/{}/{name}", host.host_name())
}

pub struct Directory {
    root: PathBuf,
    /// `None` until the directory exists.
    lock: Option<File>,
}

impl Directory {
    /// Locks the directory if it exists, but does not create it.
    pub fn open(root: &Path) -> anyhow::Result<Directory> {
        let lock = if root.exists() { Some(lock(root)?) } else { None };
        Ok(Directory { root: root.to_owned(), lock })
    }

    /// Creates the directory if it did not exist when it was opened.
    pub fn create(&mut self) -> anyhow::Result<()> {
        if self.lock.is_none() {
            let root = &self.root;
            create_directory(root).with_context(|| format!("cannot create {}", root.display()))?;
            self.lock = Some(lock(root)?);
            if fs::read_dir(root)?.next().is_some() {
                bail!("another process has just created {}; try again", root.display());
            }
        }
        Ok(())
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns `None` if the file does not exist. A dangling symbolic link is an error.
    pub fn read(&self, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
        let path = self.path(name);
        match operator_file::read_bytes(&path, GENERATED_BYTES_MAX) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Returns whether the contents have changed.
    pub fn write(&self, name: &str, contents: &[u8]) -> anyhow::Result<bool> {
        let path = self.path(name);
        let is_changed = self.read(name)?.as_deref() != Some(contents);
        let result =
            if is_changed { replace(&path, contents) } else { restrict_permissions(&path) };
        result.with_context(|| format!("cannot write {}", path.display()))?;
        Ok(is_changed)
    }

    /// Deletes everything below `name` that is not in `keep`, and lists the deleted files.
    pub fn prune(&self, name: &str, keep: &Files, deleted: &mut Vec<String>) -> io::Result<()> {
        let path = self.path(name);
        let prefix = format!("{name}/");
        let has_children = keep.keys().any(|kept| kept.starts_with(&prefix));
        if has_children || fs::symlink_metadata(&path)?.is_dir() {
            for entry in fs::read_dir(&path)? {
                let child = format!("{prefix}{}", entry?.file_name().to_string_lossy());
                self.prune(&child, keep, deleted)?;
            }
            if !has_children {
                fs::remove_dir(&path)?;
            }
        } else if !keep.contains_key(name) {
            fs::remove_file(&path)?;
            deleted.push(name.to_owned());
        }
        Ok(())
    }
}

const LOCK_RETRIES: u32 = 20;
const LOCK_RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);

fn lock(root: &Path) -> anyhow::Result<File> {
    let name = root.display();
    anyhow::ensure!(root.is_dir(), "{name} is not a directory");
    let file = File::open(root).with_context(|| format!("cannot open {name}"))?;
    // A child process that another thread is spawning inherits the lock's descriptor, and holds the lock until it calls
    // `exec`.
    for _ in 0..LOCK_RETRIES {
        if file.try_lock().is_ok() {
            return Ok(file);
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => bail!("another `deploy render` is using {name}"),
        // Some network file systems cannot lock a directory.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}

fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    let parent = path.with_file_name("");
    create_directory(&parent)?;
    // The temporary name is fixed, so that the next run overwrites the file that an interrupted run has left.
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".partial");
    let mut options = OpenOptions::new();
    let mut file =
        options.write(true).create(true).truncate(true).mode(FILE_MODE).open(&temporary)?;
    file.write_all(contents)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    File::open(parent)?.sync_all()
}

/// Removes the permissions of others, which a copied or restored file may have.
fn restrict_permissions(path: &Path) -> io::Result<()> {
    if path.is_symlink() || fs::metadata(path)?.permissions().mode() & 0o077 == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(FILE_MODE))
}
