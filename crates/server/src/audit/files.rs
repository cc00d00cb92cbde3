//! The files of the audit log: `audit.log`, and its predecessors `audit.log.1`, `audit.log.2` and so on.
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

/// Only the owner and the group may read the files.
const MODE: u32 = 0o640;

pub(super) struct Files {
    path: PathBuf,
    bytes_max: u64,
    files_max: u32,
    file: File,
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

    /// Appends whole lines, and rotates the file first if they do not fit.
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
            // If the truncation also fails, the file ends with a partial line.
            let _ = self.file.set_len(length);
        })
    }

    /// The path of the file that was rotated `age` times.
    fn rotated_path(&self, age: u32) -> PathBuf {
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
            match std::fs::rename(self.rotated_path(age), self.rotated_path(age + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        if self.files_max > 1 {
            std::fs::rename(&self.path, self.rotated_path(1))?;
        }
        std::fs::rename(&new, &self.path)?;
        self.file = file;
        Ok(())
    }
}
