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

use super::home::{self, Home};
use super::library::Library;
use super::lsm_engine;
use super::lsm_tree::{Tree, after};
use super::{Control, EngineOptions, Range};
use crate::disk::{exists, free_bytes};
use crate::{RealDisk, StorageError};
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_var};
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

/// What is converted at a time, bytes.
const PART_BYTES: usize = 128 * 1024 * 1024;
/// What must be free at least: a part, and what is written around it, bytes.
const FREE_BYTES_MIN: u64 = 192 * 1024 * 1024;

/// How far it is, as the tree keeps it: `1`, the number of the newest batch of what is converted, whether all is,
/// and the lowest key that is not.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Progress {
    newest: u64,
    is_done: bool,
    next: Vec<u8>,
}

impl Progress {
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![1];
        put_var(&mut out, self.newest);
        out.push(u8::from(self.is_done));
        put_bytes(&mut out, &self.next);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Progress, DecodeError> {
        let mut reader = Reader::new(bytes);
        reader.u8()?;
        let (newest, is_done) = (reader.var()?, reader.u8()? != 0);
        Ok(Progress { newest, is_done, next: reader.bytes()?.to_vec() })
    }
}

/// Whether a directory holds what is to be converted.
pub fn is_old_engine(dir: &Path) -> Result<bool, StorageError> {
    exists(&dir.join(home::LIBRARY))
}

/// Converts the engine in a directory, if there is anything to convert. It is told how much is done of how much,
/// bytes.
///
/// # Errors
///
/// [`StorageError::Conversion`], with what is missing or wrong.
pub fn convert_engine(
    dir: &Path,
    options: &EngineOptions,
    told: &mut dyn FnMut(u64, u64),
) -> Result<(), StorageError> {
    if !is_old_engine(dir)? {
        return Ok(());
    }
    let work = Work { part_bytes: PART_BYTES, free_bytes, told };
    convert(dir, options, work).map_err(|e| match e {
        StorageError::Locked { .. } | StorageError::OtherEngine { .. } => e,
        StorageError::Conversion { .. } | StorageError::NoKey { .. } => e,
        other => refused(dir, other.to_string()),
    })
}

/// How it goes about.
struct Work<'a> {
    /// What is converted at a time, bytes.
    part_bytes: usize,
    /// Tells how much is free.
    free_bytes: fn(&Path) -> Result<u64, StorageError>,
    /// Is told after each part how much is done of how much, bytes.
    told: &'a mut dyn FnMut(u64, u64),
}

fn refused(dir: &Path, why: String) -> StorageError {
    StorageError::Conversion { dir: dir.to_path_buf(), why }
}

fn convert(dir: &Path, options: &EngineOptions, work: Work<'_>) -> Result<(), StorageError> {
    let mut home = home::open(dir, options)?;
    let tree = match open_tree(&home, options) {
        Err(StorageError::Corrupt { .. }) if home.is_library() => {
            // All of it is still in the old files.
            let path = home.tree();
            std::fs::remove_dir_all(&path).map_err(|e| StorageError::io("remove", &path, e))?;
            open_tree(&home, options)?
        }
        opened => opened?,
    };
    let is_done = || Progress::decode(&tree.mark()).is_ok_and(|progress| progress.is_done);
    // Its own mark is replaced before anything of it is removed.
    if !home.is_tree() || !is_done() {
        copy(&mut home, &tree, options, work)?;
    }
    home.settle(options)?;
    home.remove_library()
}

fn open_tree(home: &Home, options: &EngineOptions) -> Result<Arc<Tree>, StorageError> {
    let disk = Arc::new(RealDisk::open(&home.tree())?);
    Tree::open(disk, lsm_engine::sizes(options), options.cipher.clone()).map(Arc::new)
}

/// Refuses where too little is free. What stands apart in the old files goes only when all is converted.
fn check_room(home: &Home, tree: &Tree, free: u64) -> Result<(), StorageError> {
    let left = home.library_bytes().saturating_sub(tree.disk_bytes());
    let least = (home.library_values_bytes() + FREE_BYTES_MIN).min(left + left / 4);
    if free >= least {
        return Ok(());
    }
    let missing = (least - free) / 1_000_000 + 1;
    let why = format!("{missing} MB more free disk space is required; nothing was changed");
    Err(refused(&home.library(), why))
}

fn copy(
    home: &mut Home,
    tree: &Arc<Tree>,
    options: &EngineOptions,
    work: Work<'_>,
) -> Result<(), StorageError> {
    let (dir, all) = (home.library(), home.library_bytes());
    let mut library = Library::open(&dir)?;
    let persist = library.persisted()?;
    if let Some(durable) = home.persist().filter(|durable| persist < *durable) {
        let why = format!("it holds persist {persist}, but {durable} was made durable");
        return Err(StorageError::corrupt(&dir, 0, why));
    }
    let known = Progress::decode(&tree.mark())
        .ok()
        .filter(|progress| home.is_tree() || progress.newest == library.newest());
    let mut progress = match known {
        Some(progress) => progress,
        None => {
            let newest = library.newest();
            check_room(home, tree, (work.free_bytes)(&dir)?)?;
            let begun = Progress { newest, is_done: false, next: Vec::new() };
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
        let (mut bytes, mut last, mut done) = (0, None, Ok(()));
        library.scan(&rest, &mut |key, value| {
            done = load.push(key, value);
            bytes += key.len() + value.len();
            if done.is_ok() && bytes < work.part_bytes {
                return Control::Continue(());
            }
            last = Some(after(key));
            Control::Break(())
        })?;
        done?;
        progress.is_done = last.is_none();
        progress.next = last.unwrap_or(progress.next);
        load.finish(Some(progress.encode()))?;
        (work.told)(tree.disk_bytes(), all);
        let left = all.saturating_sub(tree.disk_bytes());
        if !progress.is_done && (work.free_bytes)(&dir)? < left + FREE_BYTES_MIN {
            // There is no way back from here.
            home.settle(options)?;
            let end = Bound::Excluded(progress.next.clone());
            library.drop_files(&Range { start: Bound::Unbounded, end, reverse: false })?;
            // The library removes files only when it is closed.
            drop(library);
            library = Library::open(&dir)?;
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
        let (dir, options) = (temp_dir(), EngineOptions::default());
        sample(dir.path());
        let mut images = Vec::new();
        let mut told = |_, _| {
            let image = temp_dir();
            copy(dir.path(), image.path());
            images.push(image);
        };
        let work = Work { part_bytes: 60, free_bytes, told: &mut told };
        convert(dir.path(), &options, work).unwrap();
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
        let (dir, options) = (temp_dir(), EngineOptions::default());
        sample(dir.path());
        let work = Work { part_bytes: 60, free_bytes: |_| Ok(10), told: &mut |_, _| {} };
        let refused = convert(dir.path(), &options, work).unwrap_err().to_string();
        assert!(refused.contains("1 MB more free disk space is required"), "{refused}");
        assert!(Library::open(&dir.path().join("lsm")).unwrap().persisted().unwrap() > 0);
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
