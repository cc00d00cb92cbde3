//! A small synced write, which shows how fast the engine's volume is.
//!
//! Tested by `cluster_tests/faults/slow_disks.rs` of `meridian-node`.

use crate::{Store, fault};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The name is distinctive, because the directory may be a mount point with other programs' files.
const NAME: &str = ".meridian-probe";
/// One page, so that a write needs no read.
const BLOCK: [u8; 4096] = [1; 4096];

/// A file without a name, which therefore needs no cleanup.
pub struct DiskProbe {
    dir: PathBuf,
    file: File,
}

impl DiskProbe {
    /// `None` if the engine of this data directory is on the device of the Raft log, whose syncs are timed anyway.
    pub fn of_engine(data: &Path) -> io::Result<Option<DiskProbe>> {
        let dir = Store::Engine.dir(data);
        if fs::metadata(&dir)?.dev() == fs::metadata(Store::Log.dir(data))?.dev() {
            return Ok(None);
        }
        let file = File::create(dir.join(NAME))?;
        fs::remove_file(dir.join(NAME))?;
        Ok(Some(DiskProbe { dir, file }))
    }

    pub fn sync(&self) -> io::Result<()> {
        self.file.write_all_at(&BLOCK, 0)?;
        fault::delay_sync(&self.dir);
        self.file.sync_data()
    }
}
