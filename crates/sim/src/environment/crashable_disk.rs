//! A disk on which a process can crash between any two operations.

use crate::environment::lifeline::Lifeline;
use meridian_storage::sim_disk::SimDisk;
use meridian_storage::{Disk, DiskFile};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The disk as one process sees it. The process can crash at each operation that modifies the disk.
pub struct CrashableDisk {
    pub disk: SimDisk,
    pub lifeline: Arc<Lifeline>,
    pub skips_manifest_sync: bool,
}

struct CrashableFile {
    file: Arc<dyn DiskFile>,
    lifeline: Arc<Lifeline>,
    /// A planted bug: syncs are acknowledged but not performed.
    skips_sync: bool,
}

fn count_operation(lifeline: &Lifeline) -> io::Result<()> {
    if lifeline.count_operation() { Ok(()) } else { Err(io::Error::other("the process ended")) }
}

impl CrashableDisk {
    fn wrap(&self, name: &str, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let skips_sync = self.skips_manifest_sync && name.starts_with("list-");
        Arc::new(CrashableFile { file, lifeline: Arc::clone(&self.lifeline), skips_sync })
    }
}

impl Disk for CrashableDisk {
    fn path(&self) -> &Path {
        self.disk.path()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        count_operation(&self.lifeline)?;
        Ok(self.wrap(name, self.disk.create(name)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(name, self.disk.open(name)?))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        count_operation(&self.lifeline)?;
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        count_operation(&self.lifeline)?;
        self.disk.sync_dir()
    }
}

impl DiskFile for CrashableFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        count_operation(&self.lifeline)?;
        self.file.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, buffer)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        count_operation(&self.lifeline)?;
        self.file.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        count_operation(&self.lifeline)?;
        if self.skips_sync { Ok(()) } else { self.file.sync() }
    }
}
