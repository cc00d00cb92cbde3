//! Ordered key-value storage ([`Engine`]) and the segmented Raft log ([`SegmentedLog`]) over
//! [`Disk`].
//!
//! This crate deals with files and bytes, and knows nothing about items, Raft or the network. It
//! awaits nothing, and reads a clock only for an injected [`fault`]. Its only threads are those of on-disk engines.
//!
//! # Invariants
//!
//! - A batch is atomic, even across a crash.
//! - Damage is reported as an error ([`StorageError::Corrupt`]), never returned as data.
//! - An operating system error is never reported as damage or treated as a missing file.
//! - After a failed sync, every later call fails.
//!
//! Tested by one conformance suite over all engines (`engine/conformance.rs`), by property tests
//! of the log over [`sim_disk::SimDisk`], and by flipping every byte of small directories.

pub mod cipher;
pub mod data_dir;
mod disk;
mod disk_probe;
pub mod engine;
mod error;
pub mod fault;
mod key_choice;
pub mod log;
mod plain;
pub mod sim_disk;
mod store_dir;

pub use cipher::{Cipher, DataKey};
pub use data_dir::{Inodes, OpenDataDir};
pub use disk::{Disk, DiskFile, RealDisk, ensure_dir, exists, free_bytes};
pub use disk_probe::DiskProbe;
pub use engine::{
    Batch, Control, Engine, EngineKind, EngineOptions, Load, MemoryEngine, Op, Range, Replacement,
    View, convert_engine, engine_data_keys, is_old_engine, lsm, open_engine,
};
pub use error::StorageError;
pub use key_choice::KeyChoice;
pub use log::{
    Location, LogOptions, LogReader, LogRecord, Pin, Purged, RecoveredEntry, RecoveredGroup,
    SegmentedLog,
};
pub use plain::plain_bytes;
pub use store_dir::{Store, check_access};
