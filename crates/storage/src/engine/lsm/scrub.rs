//! The scrubber, which repeatedly reads every byte of a tree to find damage before the data is
//! needed, and the check that distinguishes a bad sector from a volume that has failed for a moment.

use super::files::{FailedRead, table_name};
use super::{Tree, lock};
use crate::StorageError;
use rustix::io::Errno;
use std::sync::Arc;

/// The file that is written to prove that the volume works.
const PROBE: &str = "probe";
/// A block is lost if this many reads of it fail, each after a synced write has succeeded.
const FAILED_READS_MIN: usize = 3;

/// Where the scrub continues.
#[derive(Default)]
pub struct Scrub {
    table: u64,
    section: usize,
}

impl Tree {
    /// Verifies the next section of about 1 MB. Returns the number of bytes read, or 0 at the end of a full pass.
    ///
    /// # Errors
    ///
    /// [`StorageError::Corrupt`] for damage.
    pub fn scrub(&self) -> Result<u64, StorageError> {
        let read_state = self.read_state();
        let mut scrub = lock(&self.scrubbing);
        let rest =
            read_state.run_set.pieces().filter(|piece| piece.table.id().number >= scrub.table);
        let Some(piece) = rest.min_by_key(|piece| piece.table.id().number) else {
            *scrub = Scrub::default();
            return Ok(0);
        };
        let table = Arc::clone(&piece.table);
        if table.id().number != scrub.table {
            *scrub = Scrub { table: table.id().number, section: 0 };
        }
        let read = table.verify(scrub.section);
        scrub.section += 1;
        if scrub.section >= table.sections() {
            *scrub = Scrub { table: table.id().number + 1, section: 0 };
        }
        self.record_damage(read).map(|read| read.max(1))
    }

    /// See [`crate::Engine::read_failure`].
    pub fn read_failure(&self) -> Option<String> {
        lock(self.files.failed_read()).as_ref().map(|failed| failed.error.clone())
    }

    /// See [`crate::Engine::recheck_read_failure`].
    pub fn recheck_read_failure(&self, can_rebuild: bool) {
        let Some(FailedRead { table, location, error }) = lock(self.files.failed_read()).clone()
        else {
            return;
        };
        // Holding the state prevents the removal of the file.
        let read_state = self.read_state();
        let is_live = read_state.run_set.pieces().any(|piece| piece.table.id().number == table);
        for _ in 0..FAILED_READS_MIN {
            let may_be_lost = can_rebuild && self.probe().is_ok();
            match is_live.then(|| self.files.read_raw(table, location)) {
                Some(Err(StorageError::Io { cause, .. })) => {
                    let errno = Errno::from_io_error(&cause);
                    if !may_be_lost || !matches!(errno, Some(Errno::IO | Errno::BADMSG)) {
                        return;
                    }
                }
                Some(_) | None => {
                    *lock(self.files.failed_read()) = None;
                    return;
                }
            }
        }
        let why = format!("the block stays unreadable although the volume accepts writes: {error}");
        let lost = StorageError::corrupt(self.files.path(&table_name(table)), location.offset, why);
        let _ = self.record_damage::<()>(Err(lost));
    }

    fn probe(&self) -> std::io::Result<()> {
        let disk = self.files.disk();
        // A crash may have left the file.
        let file = disk.open(PROBE).or_else(|_| disk.create(PROBE))?;
        let written = file.write_at(0, &[1]).and_then(|()| file.sync());
        written.and(disk.remove(PROBE))
    }
}
