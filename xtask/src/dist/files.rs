//! File operations whose results do not depend on the umask, the user or the order of directory entries.

use super::tools;
use anyhow::{Context, Result};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

pub fn set_mode(path: &Path, mode: u32) -> Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
        .with_context(|| format!("cannot set the mode of {}", path.display()))
}

/// Creates a directory and its missing parents.
pub fn create_directory(path: &Path) -> Result<()> {
    if path.is_dir() || path.as_os_str().is_empty() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), create_directory)?;
    fs::create_dir(path).with_context(|| format!("cannot create {}", path.display()))?;
    set_mode(path, 0o755)
}

pub fn read(path: &Path) -> Result<String> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub fn write(path: &Path, contents: impl AsRef<[u8]>) -> Result<()> {
    path.parent().map_or(Ok(()), create_directory)?;
    fs::write(path, contents).with_context(|| format!("cannot write {}", path.display()))?;
    set_mode(path, 0o644)
}

/// Copies a file, or the file that a link points to. An executable stays executable.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    to.parent().map_or(Ok(()), create_directory)?;
    fs::copy(from, to)
        .with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))?;
    let is_executable = fs::metadata(from)?.permissions().mode() & 0o100 != 0;
    set_mode(to, if is_executable { 0o755 } else { 0o644 })
}

pub fn copy_tree(from: &Path, to: &Path) -> Result<()> {
    list(from)?.iter().try_for_each(|file| copy(&from.join(file), &to.join(file)))
}

/// The files below a directory, relative to it and sorted. Links are followed.
pub fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let entries = fs::read_dir(directory);
    for entry in entries.with_context(|| format!("cannot read {}", directory.display()))? {
        let name = PathBuf::from(entry?.file_name());
        let path = directory.join(&name);
        if path.is_dir() {
            found.extend(list(&path)?.iter().map(|file| name.join(file)));
        } else {
            found.push(name);
        }
    }
    found.sort();
    Ok(found)
}

/// Replaces a file with its compressed form, and returns the new path.
pub fn compress(file: &Path) -> Result<PathBuf> {
    // Debian requires the best compression for documents. For a binary it is several times slower.
    let level = if file.extension().is_some_and(|suffix| suffix == "tar") { "-6" } else { "-9" };
    tools::output(Command::new("gzip").args([level, "--no-name"]).arg(file))?;
    let mut compressed = file.as_os_str().to_owned();
    compressed.push(".gz");
    Ok(compressed.into())
}

/// Writes a tar archive of some entries of `directory`.
pub fn archive(directory: &Path, entries: &[&str], timestamp: u64, archive: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.current_dir(directory).args(["--create", "--format=gnu", "--sort=name"]);
    tar.args(["--owner=0", "--group=0", "--numeric-owner", "--mode=u+w,go=rX,a-s"]);
    tar.arg(format!("--mtime=@{timestamp}")).arg("--file").arg(archive).args(entries);
    tools::output(&mut tar).map(drop)
}
