//! The files of the audit log: `audit.log`, and before it `audit.log.1`, `audit.log.2`, ….
//!
//! # Invariants
//!
//! - A file always ends with a complete line, because a partial write is truncated.
//! - The new file is created before any older one is renamed, so a failed rotation loses no file.

use super::AuditConfig;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Who may read it: its owner and their group.
const MODE: u32 = 0o640;

pub(super) struct Files {
    path: PathBuf,
    bytes_max: u64,
    files_max: u32,
    file: File,
}

/// Fails unless the file can be written, or made.
pub(super) fn check(path: &Path) -> io::Result<()> {
    if path.exists() {
        return OpenOptions::new().append(true).open(path).map(drop);
    }
    // Without a folder it is one of the current folder.
    let folder = path.with_file_name(".");
    Ok(rustix::fs::access(&folder, rustix::fs::Access::WRITE_OK)?)
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(MODE).open(path)
}

impl Files {
    pub(super) fn open(config: &AuditConfig) -> io::Result<Files> {
        Ok(Files {
            path: config.file.clone(),
            bytes_max: config.file_bytes_max,
            files_max: config.files_max,
            file: open(&config.file)?,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn reopen(&mut self) -> io::Result<()> {
        self.file = open(&self.path)?;
        Ok(())
    }

    /// Writes whole lines, in a new file where they do not fit into this one.
    pub(super) fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let mut length = self.file.metadata()?.len();
        let is_full = length > 0 && length + lines.len() as u64 > self.bytes_max;
        if self.bytes_max > 0 && is_full {
            match self.rotate() {
                Ok(()) => length = 0,
                Err(error) => {
                    tracing::warn!(file = %self.path.display(), %error, "cannot rotate the audit log; the current file keeps growing");
                }
            }
        }
        self.file.write_all(lines).inspect_err(|_| {
            // If that fails too, a reader finds one broken line.
            let _ = self.file.set_len(length);
        })
    }

    /// The file that is so many before the current one.
    fn older(&self, age: u32) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(format!(".{age}"));
        name.into()
    }

    fn rotate(&mut self) -> io::Result<()> {
        let mut new = self.path.clone().into_os_string();
        new.push(".new");
        let new = PathBuf::from(new);
        let file = open(&new)?;
        for age in (1..self.files_max.saturating_sub(1)).rev() {
            match std::fs::rename(self.older(age), self.older(age + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        if self.files_max > 1 {
            std::fs::rename(&self.path, self.older(1))?;
        }
        std::fs::rename(&new, &self.path)?;
        self.file = file;
        Ok(())
    }
}
