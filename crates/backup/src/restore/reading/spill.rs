//! Sorted runs of changes in a temporary file, for partitions whose changes exceed the sort buffer.
//!
//! A run is a sequence of blocks. A block is its length (4 bytes, big-endian) and a sealed object that is named
//! after its offset. All functions here block.
//!
//! # Invariants
//!
//! - The file has no name, so the kernel frees it when it is closed, also after a crash.
//! - Its key is random and exists only in memory.
//! - Writing fails before the free disk space falls below the node's minimum.
//!
//! Tested by `reading/tests.rs`.

use crate::objects::random_nonce;
use crate::workspace::SpillDir;
use meridian_archive::{DataKey, KeyHistory, RunMerge, open, seal};
use meridian_runtime as rt;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// Memory of the histories in a block, which the last one may exceed.
const BLOCK_BYTES: u64 = 128 * 1024;
/// Most runs that are merged at a time.
const FAN_IN_MAX: usize = 48;
/// Free disk space is checked once for this many bytes.
const DISK_CHECK_BYTES: u64 = 8 * 1024 * 1024;
const LENGTH_BYTES: usize = 4;

/// The next block of a run; none at its end.
pub(super) fn next_block(run: &mut dyn Iterator<Item = KeyHistory>) -> Option<Vec<KeyHistory>> {
    let mut block = Vec::new();
    let mut bytes = 0;
    while bytes < BLOCK_BYTES
        && let Some(history) = run.next()
    {
        bytes += history.memory_bytes();
        block.push(history);
    }
    (!block.is_empty()).then_some(block)
}

/// A temporary file of runs.
pub(super) struct Spill {
    dir: SpillDir,
    file: File,
    key: DataKey,
    size: u64,
    /// The disk had room for a file of this size at the last check.
    size_max: u64,
    /// The unread bytes of each run, the oldest first.
    runs: Vec<Range<u64>>,
}

impl Spill {
    pub(super) fn create(dir: SpillDir) -> io::Result<Spill> {
        let file = tempfile::tempfile_in(&dir.path)?;
        let mut secret = [0; 32];
        rt::fill_random(&mut secret);
        let key = DataKey::new(0, secret);
        Ok(Spill { dir, file, key, size: 0, size_max: 0, runs: Vec::new() })
    }

    pub(super) fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// Appends a run, which is newer than all others.
    pub(super) fn write_run(
        &mut self,
        mut run: impl Iterator<Item = KeyHistory>,
    ) -> io::Result<()> {
        let start = self.size;
        self.write_blocks(&mut run)?;
        self.runs.push(start..self.size);
        Ok(())
    }

    fn write_blocks(&mut self, histories: &mut dyn Iterator<Item = KeyHistory>) -> io::Result<()> {
        while let Some(block) = next_block(histories) {
            let plain = KeyHistory::encode_block(&block);
            let sealed = seal(&self.key, &block_name(self.size), random_nonce(), &plain);
            let length = u32::try_from(sealed.len()).expect("a sealed object is far below 4 GiB");
            let framed = [&length.to_be_bytes()[..], &sealed].concat();
            let end = self.size + framed.len() as u64;
            if end > self.size_max {
                self.check_disk()?;
            }
            self.file.write_all_at(&framed, self.size)?;
            self.size = end;
            metrics::counter!("meridian_backup_spilled_bytes_total").increment(framed.len() as u64);
        }
        Ok(())
    }

    fn check_disk(&mut self) -> io::Result<()> {
        let free = (self.dir.free_bytes)(&self.dir.path).map_err(io::Error::other)?;
        // The margin covers other readers, and the node's own growth until the next check.
        let needed = self.dir.free_bytes_min.saturating_mul(2).saturating_add(DISK_CHECK_BYTES);
        if free < needed {
            let what = format!("{free} bytes are free and {needed} are required: free disk space");
            return Err(io::Error::new(io::ErrorKind::StorageFull, what));
        }
        self.size_max = self.size + DISK_CHECK_BYTES;
        Ok(())
    }

    /// The next block of a run; none at its end.
    pub(super) fn read_block(&mut self, run: usize) -> io::Result<Option<Vec<KeyHistory>>> {
        let Range { start, end } = self.runs[run];
        if start >= end {
            return Ok(None);
        }
        let mut length = [0; LENGTH_BYTES];
        self.file.read_exact_at(&mut length, start)?;
        let length = u32::from_be_bytes(length);
        let offset = start + LENGTH_BYTES as u64;
        let name = block_name(start);
        let next = offset + u64::from(length);
        if next > end {
            return Err(io::Error::other(format!("{name} has an invalid length")));
        }
        let mut sealed = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut sealed, offset)?;
        self.runs[run].start = next;
        let plain = open(|_| Some(&self.key), &name, &sealed).map_err(io::Error::other)?;
        KeyHistory::decode_block(&name, &plain).map(Some).map_err(io::Error::other)
    }

    /// Merges runs into longer ones, in a new file for each pass, until all can be read side by side.
    /// `is_cancelled` ends the work early with an error.
    pub(super) fn reduce(mut self, is_cancelled: impl Fn() -> bool) -> io::Result<Spill> {
        while self.runs.len() > FAN_IN_MAX {
            let mut longer = Spill::create(self.dir.clone())?;
            for first in (0..self.runs.len()).step_by(FAN_IN_MAX) {
                let mut merge = RunMerge::new(FAN_IN_MAX.min(self.runs.len() - first));
                let start = longer.size;
                let mut pending = Vec::new();
                while self.merge_into(&mut pending, &mut merge, first)? {
                    if is_cancelled() {
                        return Err(io::ErrorKind::Interrupted.into());
                    }
                    if pending.iter().map(KeyHistory::memory_bytes).sum::<u64>() >= BLOCK_BYTES {
                        longer.write_blocks(&mut pending.drain(..))?;
                    }
                }
                longer.write_blocks(&mut pending.into_iter())?;
                longer.runs.push(start..longer.size);
            }
            self = longer;
        }
        Ok(self)
    }

    /// Appends the next keys of a merge of the runs from `first` on; false at its end.
    fn merge_into(
        &mut self,
        out: &mut Vec<KeyHistory>,
        merge: &mut RunMerge,
        first: usize,
    ) -> io::Result<bool> {
        while let Some(input) = merge.input_needing_block() {
            merge.supply(input, self.read_block(first + input)?);
        }
        let before = out.len();
        out.extend(merge.take());
        Ok(out.len() > before)
    }
}

fn block_name(offset: u64) -> String {
    format!("spill block {offset}")
}
