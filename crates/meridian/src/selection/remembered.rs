//! The file in which `meridian use` remembers a cluster. It holds paths, never a secret.

use super::location::Location;
use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

const FORMAT_VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    #[serde(flatten)]
    location: Location,
}

pub fn read(file: &Path) -> anyhow::Result<Option<Location>> {
    // This is also false in a home directory that the user may not enter, where nothing can have been remembered.
    if !file.exists() {
        return Ok(None);
    }
    let parse = || -> anyhow::Result<Location> {
        let stored: Stored = serde_json::from_slice(&fs::read(file)?)?;
        ensure!(stored.version == FORMAT_VERSION, "a newer release wrote it");
        Ok(stored.location)
    };
    parse().map(Some).with_context(|| {
        format!("cannot read {}; run `meridian use DIR` or `meridian use --clear`", file.display())
    })
}

/// Replaces the file atomically with one that only the user can read.
pub fn write(file: &Path, location: &Location) -> anyhow::Result<()> {
    let stored = Stored { version: FORMAT_VERSION, location: location.clone() };
    let replace = || -> anyhow::Result<()> {
        let directory = file.with_file_name("");
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let mut new = tempfile::NamedTempFile::new_in(&directory)?;
        writeln!(new, "{}", serde_json::to_string_pretty(&stored)?)?;
        new.as_file().sync_all()?;
        new.persist(file)?;
        Ok(())
    };
    replace().with_context(|| {
        format!("cannot write {}; set XDG_CONFIG_HOME to a writable directory", file.display())
    })
}

pub fn clear(file: &Path) -> anyhow::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot remove {}", file.display())),
    }
}
