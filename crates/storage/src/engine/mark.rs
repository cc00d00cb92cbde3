//! The file `persisted`, which records the engine that owns the directory and, for engines that
//! count them, the number of persists.
//!
//! 28 bytes, big-endian: `MERIDENG`, format (4), engine (4), number of the last persist (8), CRC-32
//! (4). Format 1 is used by sled and by the `lsm-tree` library, format 2 by the current tree,
//! which has no persist number, and format 3 by that tree once it is encrypted.
//!
//! # Invariants
//!
//! - The file is replaced atomically: a crash leaves either the old or the new version.
//!
//! Tested by the conformance suite and by `damage.rs`.

use crate::{StorageError, fault};
use meridian_base::codec::Reader;
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::Path;

const MAGIC: &[u8; 8] = b"MERIDENG";
pub const NAME: &str = "persisted";
/// The newest format that this release reads.
const FORMAT: u32 = 3;

/// The engine that owns a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    Sled,
    /// The library `lsm-tree`.
    LegacyTree,
    Tree,
    /// The tree, some or all of which is encrypted.
    EncryptedTree,
}

impl Owner {
    fn format_and_code(self) -> (u32, u32) {
        match self {
            Owner::Sled => (1, 2),
            Owner::LegacyTree => (1, 3),
            Owner::Tree => (2, 4),
            Owner::EncryptedTree => (3, 4),
        }
    }
}

/// The content of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnerMarker {
    pub owner: Owner,
    /// The number of the last persist.
    pub number: u64,
}

impl OwnerMarker {
    fn encode(self) -> Vec<u8> {
        let (format, code) = self.owner.format_and_code();
        let mut out = MAGIC.to_vec();
        out.extend_from_slice(&format.to_be_bytes());
        out.extend_from_slice(&code.to_be_bytes());
        out.extend_from_slice(&self.number.to_be_bytes());
        let crc = crc32fast::hash(&out);
        out.extend_from_slice(&crc.to_be_bytes());
        out
    }

    /// Reads the file in a directory. Returns `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// [`StorageError::Corrupt`] if the file is damaged, and [`StorageError::OtherEngine`] if it names an unknown engine.
    pub fn read(dir: &Path) -> Result<Option<OwnerMarker>, StorageError> {
        let path = dir.join(NAME);
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(StorageError::io("read", &path, e)),
        };
        let corrupt_error = || StorageError::corrupt(&path, 0, "its checksum or header is invalid");
        let (body, crc) = bytes.split_at_checked(24).ok_or_else(corrupt_error)?;
        if crc != crc32fast::hash(body).to_be_bytes() || !body.starts_with(MAGIC) {
            return Err(corrupt_error());
        }
        let mut reader = Reader::new(&body[MAGIC.len()..]);
        let format = reader.u32();
        let code = reader.u32();
        let (Ok(format), Ok(code), Ok(number)) = (format, code, reader.u64()) else {
            return Err(corrupt_error());
        };
        if format > FORMAT {
            return Err(StorageError::NewerFormat { file: path, found: format, known: FORMAT });
        }
        let all = [Owner::Sled, Owner::LegacyTree, Owner::Tree, Owner::EncryptedTree];
        let owner = all.into_iter().find(|owner| owner.format_and_code() == (format, code));
        let owner = owner.ok_or_else(|| StorageError::OtherEngine { dir: dir.to_path_buf() })?;
        Ok(Some(OwnerMarker { owner, number }))
    }

    /// Replaces the file, durably.
    pub fn write(self, dir: &Path) -> Result<(), StorageError> {
        let path = dir.join(NAME);
        fault::check(&path)?;
        let next = dir.join("persisted.next");
        let write = || {
            let mut file = File::create(&next)?;
            file.write_all(&self.encode())?;
            file.sync_all()?;
            std::fs::rename(&next, &path)?;
            File::open(dir)?.sync_all()
        };
        write().map_err(|e| StorageError::io("write", &path, e))
    }
}
