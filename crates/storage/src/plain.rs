//! Finds unencrypted files in directories that are no longer opened.
//!
//! Tested below.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

/// Log segments, table files and manifests begin with one of these magic numbers, followed by a 4-byte format.
const MAGICS: [&[u8; 8]; 2] = [b"MERIDLOG", b"MERITABL"];
/// The lowest format in which a file is encrypted.
const ENCRYPTED: u32 = 2;
/// The files of an engine and of a log that contain no user data.
const WITHOUT_CONTENT: [&str; 4] = ["lock", "persisted", "persisted.next", "damaged"];

/// Bytes of the files below a folder that are not known to be encrypted.
pub fn plain_bytes(dir: &Path) -> u64 {
    let mut bytes = 0;
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = entry.file_name();
        match entry.metadata() {
            Ok(meta) if meta.is_dir() => bytes += plain_bytes(&path),
            Ok(_) if WITHOUT_CONTENT.iter().any(|known| name == *known) => {}
            Ok(meta) if !is_encrypted(&path) => bytes += meta.len(),
            Ok(_) | Err(_) => {}
        }
    }
    bytes
}

fn is_encrypted(path: &Path) -> bool {
    let mut head = [0; 12];
    let is_read = File::open(path).and_then(|mut file| file.read_exact(&mut head)).is_ok();
    let (magic, format) = head.split_at(8);
    let format = format.try_into().map_or(0, u32::from_be_bytes);
    is_read && MAGICS.iter().any(|known| magic == known.as_slice()) && format >= ENCRYPTED
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cipher::tests::cipher;
    use crate::{
        Batch, EngineKind, EngineOptions, LogOptions, RealDisk, SegmentedLog, open_engine,
    };
    use std::sync::Arc;

    #[test]
    fn what_is_not_encrypted_counts() {
        for cipher in [None, Some(cipher(1))] {
            let dir = tempfile::tempdir().unwrap();
            let needs_encryption = cipher.is_none();
            let options = EngineOptions { cipher: cipher.clone(), ..EngineOptions::default() };
            let engine =
                open_engine(EngineKind::Lsm, &dir.path().join("engine"), &options).unwrap();
            let mut batch = Batch::new();
            batch.put(b"key", b"value");
            engine.write(batch).unwrap();
            engine.persist().unwrap();
            let of_engine = plain_bytes(dir.path());
            assert_eq!(of_engine > 0, needs_encryption);
            let disk = Arc::new(RealDisk::open(&dir.path().join("log")).unwrap());
            drop(SegmentedLog::open(disk, LogOptions { cipher, ..LogOptions::default() }).unwrap());
            assert_eq!(plain_bytes(dir.path()) > of_engine, needs_encryption);
        }
    }
}
