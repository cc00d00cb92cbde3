//! Converts the files of the `lsm` engine of release 0.1 to the current LSM tree.
//!
//! The conversion proceeds in key order, about 128 MB at a time, and makes each part durable before
//! the next. While there is space for both copies, all old files are kept and the old release can
//! still open them. Otherwise the converted data is removed part by part. The tree records the
//! progress, so the conversion resumes after a crash.
//!
//! # Invariants
//!
//! - Data is removed only once it is durable in the tree.
//! - An error is never [`StorageError::Corrupt`], which would make the caller quarantine the
//!   directory.
//!
//! Tested below on a sample, interrupted after each step.

mod directory;
mod tree;

use super::home::{self, EngineDir};
use super::lsm::{Tree, after};
use super::lsm_engine;
use super::{Control, EngineOptions, Range};
use crate::disk::{exists, free_bytes};
use crate::{RealDisk, StorageError};
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use tree::LegacyTree;

/// The bytes that are converted in one step.
const PART_BYTES: usize = 128 * 1024 * 1024;
/// The minimum free space: one part, plus the metadata that is written with it.
const FREE_BYTES_MIN: u64 = 192 * 1024 * 1024;

/// The progress of the conversion, which the tree stores as its user data: a format byte, the legacy tree's
/// next sequence number, whether the conversion is complete, and the lowest key that is not converted yet.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Progress {
    next_sequence: u64,
    is_done: bool,
    next: Vec<u8>,
}

impl Progress {
    const FORMAT: u8 = 1;

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![Progress::FORMAT];
        put_varint(&mut out, self.next_sequence);
        out.push(u8::from(self.is_done));
        put_bytes(&mut out, &self.next);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Progress, DecodeError> {
        let mut reader = Reader::new(bytes);
        reader.u8()?;
        let next_sequence = reader.varint()?;
        let is_done = reader.u8()? != 0;
        Ok(Progress { next_sequence, is_done, next: reader.bytes()?.to_vec() })
    }
}

/// Whether a directory contains engine files of release 0.1.
pub fn is_old_engine(dir: &Path) -> Result<bool, StorageError> {
    exists(&dir.join(home::LEGACY_DIR))
}

/// Converts the engine in a directory, if it has files of release 0.1. `on_progress` receives the converted bytes
/// and the total bytes.
///
/// # Errors
///
/// [`StorageError::Conversion`], which describes the cause.
pub fn convert_engine(
    dir: &Path,
    options: &EngineOptions,
    on_progress: &mut dyn FnMut(u64, u64),
) -> Result<(), StorageError> {
    if !is_old_engine(dir)? {
        return Ok(());
    }
    let conversion = ConversionOptions { part_bytes: PART_BYTES, free_bytes, on_progress };
    convert(dir, options, conversion).map_err(|e| match e {
        StorageError::Locked { .. } | StorageError::OtherEngine { .. } => e,
        StorageError::Conversion { .. } | StorageError::NoKey { .. } => e,
        other => conversion_error(dir, other.to_string()),
    })
}

/// The parameters of a conversion, which tests replace.
struct ConversionOptions<'a> {
    /// The bytes that are converted in one step.
    part_bytes: usize,
    /// Returns the free disk space.
    free_bytes: fn(&Path) -> Result<u64, StorageError>,
    /// Receives the converted bytes and the total bytes after each part.
    on_progress: &'a mut dyn FnMut(u64, u64),
}

fn conversion_error(dir: &Path, why: String) -> StorageError {
    StorageError::Conversion { dir: dir.to_path_buf(), why }
}

fn convert(
    dir: &Path,
    options: &EngineOptions,
    conversion: ConversionOptions<'_>,
) -> Result<(), StorageError> {
    let mut home = home::open(dir, options)?;
    let tree = match open_tree(&home, options) {
        Err(StorageError::Corrupt { .. }) if home.is_legacy() => {
            // The legacy files still hold all data, so the conversion can start over.
            let path = home.tree();
            std::fs::remove_dir_all(&path).map_err(|e| StorageError::io("remove", &path, e))?;
            open_tree(&home, options)?
        }
        opened => opened?,
    };
    let is_done = || Progress::decode(&tree.user_data()).is_ok_and(|progress| progress.is_done);
    // The directory is marked as the tree's before any legacy file is removed.
    if !home.is_tree() || !is_done() {
        copy(&mut home, &tree, options, conversion)?;
    }
    home.mark(options)?;
    home.remove_legacy()
}

fn open_tree(home: &EngineDir, options: &EngineOptions) -> Result<Arc<Tree>, StorageError> {
    let disk = Arc::new(RealDisk::open(&home.tree())?);
    Tree::open(disk, lsm_engine::sizes(options), options.cipher.clone()).map(Arc::new)
}

/// Fails if there is too little free space. The legacy blob files can be removed only after the whole conversion.
fn check_free_space(home: &EngineDir, tree: &Tree, free: u64) -> Result<(), StorageError> {
    let remaining = home.legacy_bytes().saturating_sub(tree.disk_bytes());
    let required = (home.legacy_blob_bytes() + FREE_BYTES_MIN).min(remaining + remaining / 4);
    if free >= required {
        return Ok(());
    }
    let missing = (required - free) / 1_000_000 + 1;
    let why = format!("{missing} MB more free disk space is required; nothing was changed");
    Err(conversion_error(&home.legacy(), why))
}

fn copy(
    home: &mut EngineDir,
    tree: &Arc<Tree>,
    options: &EngineOptions,
    conversion: ConversionOptions<'_>,
) -> Result<(), StorageError> {
    let dir = home.legacy();
    let total = home.legacy_bytes();
    let mut legacy = LegacyTree::open(&dir)?;
    let persist = legacy.persisted()?;
    if let Some(durable) = home.legacy_persist_number().filter(|durable| persist < *durable) {
        let why = format!("it holds persist {persist}, but {durable} was made durable");
        return Err(StorageError::corrupt(&dir, 0, why));
    }
    let stored_progress = Progress::decode(&tree.user_data())
        .ok()
        .filter(|progress| home.is_tree() || progress.next_sequence == legacy.next_sequence());
    let mut progress = match stored_progress {
        Some(progress) => progress,
        None => {
            let next_sequence = legacy.next_sequence();
            check_free_space(home, tree, (conversion.free_bytes)(&dir)?)?;
            let begun = Progress { next_sequence, is_done: false, next: Vec::new() };
            tree.load(&[Range::all()]).finish(Some(begun.encode()))?;
            begun
        }
    };
    while !progress.is_done {
        let rest = Range {
            start: Bound::Included(progress.next.clone()),
            end: Bound::Unbounded,
            reverse: false,
        };
        let mut load = tree.load(std::slice::from_ref(&rest));
        let mut bytes = 0;
        let mut last = None;
        let mut done = Ok(());
        legacy.scan(&rest, &mut |key, value| {
            done = load.push(key, value);
            bytes += key.len() + value.len();
            if done.is_ok() && bytes < conversion.part_bytes {
                return Control::Continue(());
            }
            last = Some(after(key));
            Control::Break(())
        })?;
        done?;
        progress.is_done = last.is_none();
        progress.next = last.unwrap_or(progress.next);
        load.finish(Some(progress.encode()))?;
        (conversion.on_progress)(tree.disk_bytes(), total);
        let remaining = total.saturating_sub(tree.disk_bytes());
        if !progress.is_done && (conversion.free_bytes)(&dir)? < remaining + FREE_BYTES_MIN {
            // From here on, release 0.1 can no longer open the directory.
            home.mark(options)?;
            let end = Bound::Excluded(progress.next.clone());
            legacy.drop_files(&Range { start: Bound::Unbounded, end, reverse: false })?;
            // The library removes files only when it is closed.
            drop(legacy);
            legacy = LegacyTree::open(&dir)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::conformance::{ENCRYPTED, LSM, copy, open, rows, temp_dir};
    use crate::engine::{Batch, Engine, MemoryEngine};

    /// What `samples/lsm-1` was made of: each batch was written and persisted.
    fn batches() -> impl Iterator<Item = Batch> {
        (0..24u8).map(|round| {
            let mut batch = Batch::new();
            for key in (0..12u8).filter(|key| (key + round).is_multiple_of(3)) {
                if (key + round).is_multiple_of(5) {
                    batch.delete([key]);
                } else {
                    // Some stand apart.
                    let times = if key.is_multiple_of(4) { 120 } else { 4 };
                    batch.put([key], format!("{round} {key} ").repeat(times));
                }
            }
            batch
        })
    }

    fn sample(dir: &Path) {
        copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("samples/lsm-1"), dir);
    }

    fn check(dir: &Path, what: &str) {
        let model = MemoryEngine::volatile();
        batches().for_each(|batch| model.write(batch).unwrap());
        let engine = open(LSM, dir).unwrap();
        assert_eq!(rows(&*engine).unwrap(), rows(&model).unwrap(), "{what}");
    }

    /// Converts the sample, and opens what is there after each part.
    fn convert_in_parts(free_bytes: fn(&Path) -> Result<u64, StorageError>) -> usize {
        let dir = temp_dir();
        let options = EngineOptions::default();
        sample(dir.path());
        let mut images = Vec::new();
        let mut on_progress = |_, _| {
            let image = temp_dir();
            copy(dir.path(), image.path());
            images.push(image);
        };
        let conversion =
            ConversionOptions { part_bytes: 60, free_bytes, on_progress: &mut on_progress };
        convert(dir.path(), &options, conversion).unwrap();
        assert!(!is_old_engine(dir.path()).unwrap());
        check(dir.path(), "converted");
        for (at, image) in images.iter().enumerate() {
            check(image.path(), &format!("after part {at}"));
        }
        images.len()
    }

    #[test]
    fn every_item_of_an_older_release_is_there_wherever_it_is_stopped() {
        let parts = [convert_in_parts(|_| Ok(u64::MAX)), convert_in_parts(|_| Ok(FREE_BYTES_MIN))];
        assert!(parts.iter().all(|parts| *parts > 4), "{parts:?}");
    }

    #[test]
    fn with_a_key_it_is_encrypted_on_the_way() {
        let dir = temp_dir();
        sample(dir.path());
        let encrypted = open(ENCRYPTED, dir.path()).unwrap();
        let model = MemoryEngine::volatile();
        batches().for_each(|batch| model.write(batch).unwrap());
        assert_eq!(rows(&*encrypted).unwrap(), rows(&model).unwrap());
        assert_eq!((crate::plain_bytes(dir.path()), encrypted.plain_bytes()), (0, 0));
    }

    #[test]
    fn without_room_nothing_is_changed() {
        let dir = temp_dir();
        let options = EngineOptions::default();
        sample(dir.path());
        let conversion = ConversionOptions {
            part_bytes: 60,
            free_bytes: |_| Ok(10),
            on_progress: &mut |_, _| {},
        };
        let refused = convert(dir.path(), &options, conversion).unwrap_err().to_string();
        assert!(refused.contains("1 MB more free disk space is required"), "{refused}");
        assert!(LegacyTree::open(&dir.path().join("lsm")).unwrap().persisted().unwrap() > 0);
        check(dir.path(), "later");
    }

    #[test]
    fn damage_is_reported_and_nothing_is_quarantined() {
        let dir = temp_dir();
        sample(dir.path());
        std::fs::write(dir.path().join("lsm/current"), b"nothing").unwrap();
        let refused = open(LSM, dir.path()).map(drop).unwrap_err();
        assert!(matches!(refused, StorageError::Conversion { .. }), "{refused}");
    }
}
