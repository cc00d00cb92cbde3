//! The log or engine directory as a whole: which entries belong to Meridian, whether they are
//! accessible, and their quarantine.
//!
//! The directory may be a mount point or a symbolic link, and may contain foreign entries, such as
//! `lost+found`.
//!
//! # Invariants
//!
//! - A foreign entry is never opened, moved or removed.
//! - Quarantined data stays on its volume, and so does the data that replaces it.
//! - After an interrupted quarantine the directory opens as it did before, as damaged, or as empty.
//!
//! Tested below.

use crate::disk::LOCK_NAME;
use crate::{StorageError, engine, log};
use rustix::fs::{Access, access};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// What a directory stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Store {
    Log,
    Engine,
}

impl Store {
    pub const ALL: [Store; 2] = [Store::Log, Store::Engine];

    fn name(self) -> &'static str {
        match self {
            Store::Log => "log",
            Store::Engine => "engine",
        }
    }

    /// Its directory in a node's data directory.
    pub fn dir(self, data_dir: &Path) -> PathBuf {
        data_dir.join(self.name())
    }

    /// The position of an entry in the order of a quarantine, or `None` for a foreign entry. The oldest segment goes
    /// first, because the newest one records where the log begins.
    fn rank(self, name: &str) -> Option<u64> {
        match self {
            Store::Log if name == LOCK_NAME => Some(u64::MAX),
            Store::Log => log::parse_file_name(name),
            Store::Engine => (0..)
                .zip(engine::ENTRIES)
                .find(|(_, store_entries)| *store_entries == name)
                .map(|(at, _)| at),
        }
    }

    /// The names of the store's entries, in the order in which they can be moved away safely.
    pub fn entries(self, data_dir: &Path) -> Result<Vec<String>, StorageError> {
        let mut names = list(&self.dir(data_dir))?;
        names.retain(|name| self.rank(name).is_some());
        names.sort_by_key(|name| self.rank(name));
        Ok(names)
    }

    /// Fails unless this process can read and write all of the store. Changes nothing.
    pub fn check_access(self, data_dir: &Path) -> Result<(), StorageError> {
        let dir = self.dir(data_dir);
        if dir.is_symlink() || crate::exists(&dir)? {
            check_directory(&dir)?;
        }
        self.entries(data_dir)?.iter().try_for_each(|name| check_access(&dir.join(name)))
    }

    /// Moves the store to `NAME.damaged-TIME`, and returns that path; none if the store has no files. The quarantine
    /// is beside the directory if that can be renamed as a whole, and otherwise inside it.
    pub fn quarantine(self, data_dir: &Path, now_ms: u64) -> Result<Option<PathBuf>, StorageError> {
        let dir = self.dir(data_dir);
        let name = format!("{}.damaged-{now_ms}", self.name());
        let store_entries = self.entries(data_dir)?;
        if store_entries.is_empty() {
            return Ok(None);
        }
        let quarantine_error = |e| StorageError::io("quarantine", &dir, e);
        let is_link = fs::symlink_metadata(&dir).map_err(quarantine_error)?.is_symlink();
        if !is_link && list(&dir)?.len() == store_entries.len() {
            let beside = data_dir.join(&name);
            match fs::rename(&dir, &beside) {
                // The directory is a mount point, which cannot be renamed.
                Err(e) if e.kind() == ErrorKind::ResourceBusy => {}
                renamed => {
                    return renamed
                        .and_then(|()| sync(data_dir))
                        .map(|()| Some(beside))
                        .map_err(quarantine_error);
                }
            }
        }
        let inside = dir.join(name);
        fs::create_dir(&inside).map_err(quarantine_error)?;
        for entry in store_entries {
            fs::rename(dir.join(&entry), inside.join(&entry)).map_err(quarantine_error)?;
        }
        sync(&inside).and_then(|()| sync(&dir)).map_err(quarantine_error)?;
        Ok(Some(inside))
    }

    /// The quarantines of this store.
    pub fn quarantines(self, data_dir: &Path) -> Result<Vec<PathBuf>, StorageError> {
        let prefix = format!("{}.damaged-", self.name());
        let is_quarantine = |name: &String| {
            name.strip_prefix(&prefix).is_some_and(|time| time.parse::<u64>().is_ok())
        };
        let mut found = Vec::new();
        for dir in [data_dir.to_owned(), self.dir(data_dir)] {
            found.extend(list(&dir)?.into_iter().filter(is_quarantine).map(|name| dir.join(name)));
        }
        Ok(found)
    }
}

/// Fails unless this process can read and write a file, or a directory and everything below it. A path that does not
/// exist passes. Changes nothing.
pub fn check_access(path: &Path) -> Result<(), StorageError> {
    match File::options().read(true).write(true).open(path) {
        Ok(_) => Ok(()),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        Err(e) if e.kind() == ErrorKind::IsADirectory => {
            check_directory(path)?;
            list(path)?.iter().try_for_each(|name| check_access(&path.join(name)))
        }
        Err(e) => Err(StorageError::io("open", path, e)),
    }
}

fn check_directory(dir: &Path) -> Result<(), StorageError> {
    let needed = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
    access(dir, needed).map_err(|e| StorageError::io("write to", dir, e.into()))
}

/// The names in a directory; none if it does not exist.
fn list(dir: &Path) -> Result<Vec<String>, StorageError> {
    let name =
        |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    match fs::read_dir(dir).and_then(|entries| entries.map(name).collect()) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.map_err(|e| StorageError::io("list", dir, e)),
    }
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Batch, EngineKind, EngineOptions, LogOptions, LogRecord, RealDisk, SegmentedLog,
        open_engine,
    };
    use std::os::unix::fs::symlink;
    use std::sync::Arc;

    /// Whether the engine had the key; it has it afterwards.
    fn had_key(kind: EngineKind, data: &Path) -> bool {
        let engine =
            open_engine(kind, &Store::Engine.dir(data), &EngineOptions::default()).unwrap();
        let had = engine.get(b"key").unwrap().is_some();
        let mut batch = Batch::new();
        batch.put(*b"key", *b"value");
        engine.write(batch).unwrap();
        engine.persist().unwrap();
        had
    }

    #[test]
    fn a_quarantine_takes_all_of_our_entries_and_no_others() {
        for kind in [EngineKind::Lsm, EngineKind::Sled] {
            let data = tempfile::tempdir().unwrap();
            let data = data.path();
            let dir = Store::Engine.dir(data);
            assert_eq!(Store::Engine.quarantine(data, 1).unwrap(), None);
            assert!(!had_key(kind, data));
            let beside = Store::Engine.quarantine(data, 2).unwrap().unwrap();
            assert!(!had_key(kind, data));
            fs::create_dir(dir.join("lost+found")).unwrap();
            fs::write(dir.join(".keep"), "").unwrap();
            assert!(had_key(kind, data));
            let inside = Store::Engine.quarantine(data, 3).unwrap().unwrap();
            let mut left = list(&dir).unwrap();
            left.sort();
            assert_eq!(left, [".keep", "engine.damaged-3", "lost+found"]);
            assert!(!had_key(kind, data));
            fs::create_dir(data.join("engine.damaged-notes")).unwrap();
            assert_eq!(Store::Engine.quarantines(data).unwrap(), [beside, inside]);
        }
    }

    #[test]
    fn a_link_to_another_volume_stays() {
        let data = tempfile::tempdir().unwrap();
        let volume = tempfile::tempdir().unwrap();
        symlink(volume.path(), Store::Engine.dir(data.path())).unwrap();
        assert!(!had_key(EngineKind::Lsm, data.path()));
        Store::Engine.quarantine(data.path(), 1).unwrap();
        assert!(!had_key(EngineKind::Lsm, data.path()));
        assert!(
            volume.path().join("tree").exists()
                && volume.path().join("engine.damaged-1/tree").exists()
        );
        drop(volume);
        let unmounted = Store::Engine.check_access(data.path()).unwrap_err().to_string();
        assert!(unmounted.contains("volume is mounted"), "{unmounted}");
    }

    #[test]
    fn a_log_is_damaged_wherever_its_quarantine_is_interrupted() {
        let data = tempfile::tempdir().unwrap();
        let dir = Store::Log.dir(data.path());
        let open = |create| {
            let options = LogOptions { segment_bytes: 4096, create, ..LogOptions::default() };
            SegmentedLog::open(Arc::new(RealDisk::open(&dir).unwrap()), options)
        };
        let (mut log, _) = open(true).unwrap();
        for index in 1..=4 {
            log.append(&[LogRecord::Entry { group: 1, index, term: 1, payload: vec![1; 3000] }])
                .unwrap();
        }
        drop(log);
        let entries = Store::Log.entries(data.path()).unwrap();
        assert_eq!(entries.len(), 5);
        for name in entries {
            fs::remove_file(dir.join(&name)).unwrap();
            assert!(matches!(open(false), Err(StorageError::Corrupt { .. })), "without {name}");
        }
    }
}
