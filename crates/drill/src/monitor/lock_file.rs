//! Each running monitor locks a file in the report folder. An unlocked file belongs to a monitor that was killed, whose
//! items the next monitor deletes.
//!
//! Tested below.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

pub(super) struct LockFile {
    /// The id of the monitor.
    pub(super) id: u16,
    path: PathBuf,
    _locked: File,
}

fn prefix(table: &str) -> String {
    format!(".lock-{table}-")
}

impl LockFile {
    /// The file is locked before it gets its name, so that no other monitor finds it unlocked.
    pub(super) fn create(folder: &Path, table: &str, id: u16) -> io::Result<LockFile> {
        let file = tempfile::NamedTempFile::new_in(folder)?;
        file.as_file().lock()?;
        let path = folder.join(format!("{}{id}", prefix(table)));
        Ok(LockFile { id, _locked: file.persist(&path)?, path })
    }

    /// Locks the files of the killed monitors of a table.
    pub(super) fn lock_abandoned(folder: &Path, table: &str) -> Vec<LockFile> {
        let lock = |path: PathBuf| {
            let id = path.file_name()?.to_str()?.strip_prefix(&prefix(table))?.parse().ok()?;
            let file = File::options().write(true).open(&path).ok()?;
            file.try_lock().ok()?;
            Some(LockFile { id, path, _locked: file })
        };
        let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
        entries.filter_map(|entry| lock(entry.path())).collect()
    }

    pub(super) fn remove(self) {
        // A leftover file only makes the next monitor search for its items again.
        let _ = std::fs::remove_file(self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_killed_monitors_of_the_same_table_are_abandoned() {
        let folder = tempfile::tempdir().unwrap();
        let create = |table, id| LockFile::create(folder.path(), table, id).unwrap();
        let _running = create("t", 1);
        create("t", 2).remove();
        for (table, id) in [("t", 3), ("t-4", 5)] {
            File::create(folder.path().join(format!("{}{id}", prefix(table)))).unwrap();
        }
        let abandoned = LockFile::lock_abandoned(folder.path(), "t");
        assert_eq!(abandoned.iter().map(|file| file.id).collect::<Vec<_>>(), [3]);
    }
}
