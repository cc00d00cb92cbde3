//! A disk on which a process can crash between any two operations.

use crate::environment::lifeline::Lifeline;
use meridian_storage::sim_disk::SimDisk;
use meridian_storage::{Disk, DiskFile};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The disk as one process sees it: each operation may be its last.
pub struct LivingDisk {
    pub disk: SimDisk,
    pub life: Arc<Lifeline>,
    pub skips_manifest_sync: bool,
}

struct LivingFile {
    file: Arc<dyn DiskFile>,
    life: Arc<Lifeline>,
    /// It only says that it syncs: a planted bug.
    lies: bool,
}

fn alive(life: &Lifeline) -> io::Result<()> {
    if life.operation() { Ok(()) } else { Err(io::Error::other("the process ended")) }
}

impl LivingDisk {
    fn wrap(&self, name: &str, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let lies = self.skips_manifest_sync && name.starts_with("list-");
        Arc::new(LivingFile { file, life: Arc::clone(&self.life), lies })
    }
}

impl Disk for LivingDisk {
    fn path(&self) -> &Path {
        self.disk.path()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        alive(&self.life)?;
        Ok(self.wrap(name, self.disk.create(name)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(name, self.disk.open(name)?))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        alive(&self.life)?;
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        alive(&self.life)?;
        self.disk.sync_dir()
    }
}

impl DiskFile for LivingFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        alive(&self.life)?;
        self.file.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, buffer)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        alive(&self.life)?;
        self.file.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        alive(&self.life)?;
        if self.lies { Ok(()) } else { self.file.sync() }
    }
}
