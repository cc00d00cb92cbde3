//! The interface between a node and its data directory, which a simulation replaces.
//!
//! Key files, spooled snapshots and spill files bypass this interface: a simulated node has no master key, and keeps
//! the other files in memory.
//!
//! Tested by `cluster_tests/recovery/damage.rs` of `meridian-node`.

use meridian_raft::log::LogOptions as WriterOptions;
use meridian_storage::{
    Engine, EngineKind, EngineOptions, LogOptions, RealDisk, RecoveredGroup, SegmentedLog,
    StorageError, Store,
};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A recovered log, and the recovered state of each group in it.
pub type OpenedLog = (SegmentedLog, BTreeMap<u64, RecoveredGroup>);

/// A data directory that outlives its process: small files, the Raft log and the engine.
pub trait Volume: Send + Sync {
    fn path(&self) -> &Path;

    /// Reads a small file; a missing one is [`io::ErrorKind::NotFound`].
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;

    /// Durably replaces a small file, so that a crash leaves the old or the new content.
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()>;

    fn open_log(&self, options: LogOptions) -> Result<OpenedLog, StorageError>;

    /// How the log's writer runs, and how it ends the process after a failed write.
    fn log_writer(&self) -> WriterOptions;

    fn open_engine(
        &self,
        kind: EngineKind,
        options: &EngineOptions,
    ) -> Result<Arc<dyn Engine>, StorageError>;

    /// See [`Store::quarantine`].
    fn quarantine(&self, store: Store, now_ms: u64) -> Result<Option<PathBuf>, StorageError>;
}

impl dyn Volume {
    /// [`Volume::replace`] with the JSON form of a value.
    pub fn replace_json(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        self.replace(name, &serde_json::to_vec_pretty(value).map_err(io::Error::other)?)
    }
}

/// A directory of the file system.
pub struct Directory(pub PathBuf);

impl Volume for Directory {
    fn path(&self) -> &Path {
        &self.0
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        std::fs::read(self.0.join(name))
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        replace_bytes(&self.0.join(name), bytes)
    }

    fn open_log(&self, options: LogOptions) -> Result<OpenedLog, StorageError> {
        SegmentedLog::open(Arc::new(RealDisk::open(&Store::Log.dir(&self.0))?), options)
    }

    fn log_writer(&self) -> WriterOptions {
        writer_thread()
    }

    fn open_engine(
        &self,
        kind: EngineKind,
        options: &EngineOptions,
    ) -> Result<Arc<dyn Engine>, StorageError> {
        meridian_storage::open_engine(kind, &Store::Engine.dir(&self.0), options)
    }

    fn quarantine(&self, store: Store, now_ms: u64) -> Result<Option<PathBuf>, StorageError> {
        store.quarantine(&self.0, now_ms)
    }
}

/// A log writer with its own thread. It aborts the process once the log's content is unknown.
pub fn writer_thread() -> WriterOptions {
    let fatal = |reason: String| {
        tracing::error!(%reason, fatal = true, "fatal Raft log error; aborting the process");
        std::process::abort();
    };
    WriterOptions { fatal: Arc::new(fatal), simulated_sync: None }
}

/// Replaces a file by a synced one, so that a crash leaves the old or the new content.
pub fn replace_bytes(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = file.as_os_str().to_owned();
    temporary.push(".new");
    let mut out = std::fs::File::create(&temporary)?;
    out.write_all(bytes)?;
    out.sync_all()?;
    std::fs::rename(&temporary, file)?;
    match file.parent() {
        Some(dir) => std::fs::File::open(dir)?.sync_all(),
        None => Ok(()),
    }
}
