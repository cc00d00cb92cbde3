//! Tests that damage the files of an engine that was closed or killed.
//!
//! Whichever bytes are overwritten, opening and reading everything returns either an error or a
//! state that the engine had at or after its last persist.

use super::conformance::{ENCRYPTED, LSM, SLED, Subject, open, rows, temp_dir};
use super::ledger::Ledger;
use super::mark::Owner;
use super::*;
use std::collections::BTreeSet;
use std::path::PathBuf;
use tempfile::TempDir;

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// The files of an engine, and the states that may be found in them.
struct Sample {
    kind: Subject,
    files: Vec<Stored>,
    states: BTreeSet<Rows>,
}

struct Stored {
    name: PathBuf,
    /// Its bytes up to the last that is not zero.
    bytes: Vec<u8>,
    len: u64,
}

impl Stored {
    fn write(&self, dir: &Path, bytes: &[u8]) {
        let path = dir.join(&self.name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, bytes).unwrap();
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        file.set_len(self.len.max(bytes.len() as u64)).unwrap();
    }
}

impl Sample {
    /// Ten batches that each rewrite five keys and add one, a persist after the sixth, and a kill.
    fn killed(kind: Subject) -> Self {
        let dir = temp_dir();
        let engine = open(kind, dir.path()).unwrap();
        let mut states = BTreeSet::new();
        for n in 1..=10u8 {
            let mut changes = Batch::new();
            (0..5u8).for_each(|key| changes.put([key], [vec![n; 700], vec![key]].concat()));
            changes.put([b'n', n], [n]);
            engine.write(changes).unwrap();
            if n == 6 {
                engine.persist().unwrap();
            }
            if n >= 6 {
                states.insert(rows(&*engine).unwrap());
            }
        }
        Sample::read(kind, dir.path(), states)
    }

    /// The same batches, persisted, the engine closed and opened again.
    fn closed(kind: Subject) -> Self {
        let dir = Sample::killed(kind).restore();
        let engine = open(kind, dir.path()).unwrap();
        engine.write(super::conformance::batch(&[("last", "1")])).unwrap();
        engine.persist().unwrap();
        let states = [rows(&*engine).unwrap()].into();
        drop(engine);
        Sample::read(kind, dir.path(), states)
    }

    fn read(kind: Subject, dir: &Path, states: BTreeSet<Rows>) -> Self {
        let mut files = Vec::new();
        walk(dir, dir, &mut files);
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Sample { kind, files, states }
    }

    fn restore(&self) -> TempDir {
        let dir = temp_dir();
        self.files.iter().for_each(|file| file.write(dir.path(), &file.bytes));
        dir
    }

    /// Replaces the bytes of one file, and checks the result of opening and reading the engine. Returns true if
    /// the damage was detected.
    fn check(&self, file: &Stored, what: &str, bytes: &[u8]) -> bool {
        let dir = self.restore();
        file.write(dir.path(), bytes);
        let read = || open(self.kind, dir.path()).and_then(|engine| rows(&*engine));
        let name = file.name.display();
        match read() {
            Ok(found) => {
                let known = self.states.contains(&found);
                assert!(known, "{:?} {name} {what}: {} rows", self.kind, found.len());
                false
            }
            Err(StorageError::Corrupt { .. }) => {
                let again = read();
                let remembered = matches!(again, Err(StorageError::Corrupt { .. }));
                assert!(remembered, "{:?} {name} {what}: {again:?}", self.kind);
                true
            }
            Err(e) => panic!("{:?} {name} {what}: {e}", self.kind),
        }
    }
}

fn walk(root: &Path, dir: &Path, files: &mut Vec<Stored>) {
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let path = entry.path();
        if entry.file_type().unwrap().is_dir() {
            walk(root, &path, files);
        } else {
            let mut bytes = std::fs::read(&path).unwrap();
            let len = bytes.len() as u64;
            bytes.truncate(bytes.iter().rposition(|b| *b != 0).map_or(0, |last| last + 1));
            files.push(Stored { name: path.strip_prefix(root).unwrap().into(), bytes, len });
        }
    }
}

/// Flips a bit at about `places` places of each file.
fn flip(sample: &Sample, places: usize) {
    for file in &sample.files {
        for at in (0..file.bytes.len()).step_by((file.bytes.len() / places).max(1)) {
            let mut bytes = file.bytes.clone();
            bytes[at] ^= 1 << (at % 8);
            sample.check(file, &format!("flip at {at}"), &bytes);
        }
    }
}

/// Overwrites blocks of each file.
fn overwrite(sample: &Sample, places: usize) {
    for file in &sample.files {
        for fill in [0x00, 0xa5] {
            for at in (0..file.bytes.len()).step_by((file.bytes.len() / places).max(1)) {
                let mut bytes = file.bytes.clone();
                let end = bytes.len().min(at + 4096);
                bytes[at..end].fill(fill);
                sample.check(file, &format!("{fill} from {at} to {end}"), &bytes);
            }
        }
    }
}

fn places() -> usize {
    std::env::var("MERIDIAN_DAMAGE_PLACES").ok().and_then(|n| n.parse().ok()).unwrap_or(4)
}

#[test]
fn a_damaged_tree_is_noticed_or_harmless() {
    let samples = [LSM, ENCRYPTED].map(|kind| [Sample::killed(kind), Sample::closed(kind)]);
    for sample in samples.into_iter().flatten() {
        for dir in ["tree/table-", "tree/list-"] {
            assert!(
                sample.files.iter().any(|file| file.name.to_string_lossy().starts_with(dir)),
                "{dir}"
            );
        }
        flip(&sample, places() * 4);
        overwrite(&sample, places());
    }
}

#[test]
fn a_damaged_sled_directory_is_noticed_or_harmless() {
    for sample in [Sample::killed(SLED), Sample::closed(SLED)] {
        flip(&sample, places() * 4);
        overwrite(&sample, places());
    }
}

#[test]
fn a_missing_file_is_noticed_or_harmless() {
    for sample in [LSM, ENCRYPTED, SLED].map(Sample::closed) {
        for file in &sample.files {
            let dir = sample.restore();
            std::fs::remove_file(dir.path().join(&file.name)).unwrap();
            match open(sample.kind, dir.path()).and_then(|engine| rows(&*engine)) {
                Ok(found) => {
                    let known = sample.states.contains(&found);
                    let name = file.name.display();
                    assert!(known, "{:?} {name}: {} rows", sample.kind, found.len());
                }
                Err(StorageError::Corrupt { .. }) => {}
                Err(e) => panic!("{}: {e}", file.name.display()),
            }
        }
    }
}

#[test]
fn a_file_that_cannot_be_opened_is_not_damage() {
    for sample in [LSM, ENCRYPTED, SLED].map(Sample::closed) {
        for file in &sample.files {
            let dir = sample.restore();
            let path = dir.path().join(&file.name);
            // Unlike a permission, a loop of links stops root too.
            std::fs::remove_file(&path).unwrap();
            std::os::unix::fs::symlink(&path, &path).unwrap();
            let read = || open(sample.kind, dir.path()).and_then(|engine| rows(&*engine));
            let refused = read().map(drop);
            let name = file.name.display();
            assert!(matches!(refused, Err(StorageError::Io { .. })), "{name}: {refused:?}");
            std::fs::remove_file(&path).unwrap();
            file.write(dir.path(), &file.bytes);
            assert!(sample.states.contains(&read().unwrap()), "{name}");
        }
    }
}

#[test]
fn a_partial_snapshot_of_sled_is_not_damage() {
    let sample = Sample::closed(SLED);
    let dir = sample.restore();
    std::fs::write(dir.path().join("sled/snap.7FFFFFFFFFFFFFFF.generating"), "").unwrap();
    assert!(sample.states.contains(&rows(&*open(SLED, dir.path()).unwrap()).unwrap()));
}

#[test]
fn a_library_that_panics_over_an_operating_system_error_has_found_no_damage() {
    let dir = temp_dir();
    let ledger = Ledger::open(dir.path(), Owner::Sled).unwrap();
    let cause = std::io::Error::from(rustix::io::Errno::MFILE);
    let error = ledger.guard::<()>(|| panic!("unwrapped: {cause:?}")).unwrap_err();
    assert!(error.to_string().contains("limit on open files"), "{error}");
    assert_eq!(ledger.damage(), None);
}

#[test]
fn the_first_damage_that_a_call_finds_is_reported_and_remembered() {
    let dir = temp_dir();
    let ledger = Ledger::open(dir.path(), Owner::Sled).unwrap();
    ledger.guard(|| Ok(())).unwrap();
    assert_eq!(ledger.damage(), None);
    for why in ["block 7", "block 9"] {
        ledger.guard::<()>(|| Err(ledger.corrupt(why))).unwrap_err();
    }
    assert!(ledger.damage().unwrap().contains("block 7"));
    drop(ledger);
    let again = Ledger::open(dir.path(), Owner::Sled).unwrap_err().to_string();
    assert!(again.contains("block 7"), "{again}");
}
