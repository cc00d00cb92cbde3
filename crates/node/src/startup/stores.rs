//! Opens a node's Raft log and storage engine, and handles damage to them.
//!
//! # Invariants
//!
//! - Only verified corruption quarantines data. Any other error aborts the start.
//! - Damaged data is never deleted. It is quarantined under another name, which is logged.
//! - The loss of the log is recorded in the identity file before the log is quarantined. The engine
//!   is quarantined first. Every start resumes an interrupted quarantine.
//! - A node without peers in its region leaves a damaged log in place and does not start.
//!
//! Tested by `cluster_tests/recovery/damage.rs`.

use crate::startup::start_error::StartError;
use meridian_client::open_files::Budget;
use meridian_raft::log::NodeLog;
use meridian_replica::identity::IdentityFile;
use meridian_replica::options::{DataDir, Options};
use meridian_replica::volume::{OpenedLog, Volume, writer_thread};
use meridian_runtime as rt;
use meridian_storage::sim_disk::SimDisk;
use meridian_storage::{
    Engine, EngineOptions, LogOptions, MemoryEngine, SegmentedLog, StorageError, Store,
};
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, OnceLock};

/// The log and the engine of a node.
pub struct Stores {
    /// The Raft log that all replicas of the node share.
    pub log: NodeLog,
    /// The storage engine that all replicas of the node share.
    pub engine: Arc<dyn Engine>,
}

/// Fails unless the process can read and write the log and the engine. Changes nothing.
pub fn check_access(options: &Options) -> Result<(), StorageError> {
    let DataDir::Path(dir) = &options.data else { return Ok(()) };
    Store::ALL.iter().try_for_each(|store| store.check_access(dir))?;
    let owner = std::fs::metadata(dir).map_or(0, |directory| directory.uid());
    if owner != 0 && rustix::process::geteuid().is_root() {
        tracing::warn!(dir = %dir.display(), owner,
            "the node runs as root in the data directory of another user: run `chown -R` on the directory \
             before that user starts the node again");
    }
    Ok(())
}

/// Opens the log. A damaged log is quarantined if peers can replace its contents.
///
/// # Errors
///
/// The directory cannot be used, or is damaged and there is no peer.
pub fn open_log(options: &Options, identity: &IdentityFile) -> Result<OpenedLog, StartError> {
    let Some(volume) = options.data.volume() else {
        return Ok(SegmentedLog::open(Arc::new(SimDisk::new("log")), LogOptions::default())?);
    };
    match read_log(options, volume.as_ref(), !identity.is_log_created()) {
        Err(error @ StorageError::Corrupt { .. }) if has_region_peers(options, identity) => {
            quarantine_and_reopen(options, identity, volume.as_ref(), &error.to_string())
        }
        // A node opens no group between losing its log and rejoining, so a log with entries is still the one that was
        // declared lost.
        Ok(opened) if identity.log_loss_id().is_some() && !opened.1.is_empty() => discard_log(
            options,
            identity,
            opened,
            "the loss was declared, or its quarantine was interrupted",
        ),
        opened => Ok(opened?),
    }
}

/// Removes snapshots that were being received when a process ended.
pub fn remove_snapshots(options: &Options) {
    let DataDir::Path(dir) = &options.data else { return };
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let number = name.strip_prefix("snapshot-").and_then(|rest| rest.strip_suffix(".part"));
        if number.is_some_and(|number| number.parse::<u64>().is_ok()) {
            // A leftover file only takes space, and the next start retries its removal.
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Quarantines on-disk data that can no longer be trusted and starts empty. The node leaves its
/// groups and rejoins as a learner.
pub fn discard_log(
    options: &Options,
    identity: &IdentityFile,
    opened: OpenedLog,
    reason: &str,
) -> Result<OpenedLog, StartError> {
    let Some(volume) = options.data.volume() else { return Ok(opened) };
    // The open log holds the lock on the directory.
    drop(opened);
    quarantine_and_reopen(options, identity, volume.as_ref(), reason)
}

fn quarantine_and_reopen(
    options: &Options,
    identity: &IdentityFile,
    volume: &dyn Volume,
    why: &str,
) -> Result<OpenedLog, StartError> {
    let loss = options.clock.now_ms();
    identity.record_log_loss(loss).map_err(|error| StartError::Loss(error.to_string()))?;
    let engine = volume.quarantine(Store::Engine, loss)?.unwrap_or_default();
    let log = volume.quarantine(Store::Log, loss)?.unwrap_or_default();
    tracing::warn!(why, log = %log.display(), engine = %engine.display(),
        "the log is lost: log and engine are quarantined, and the node leaves its groups to \
         rejoin as a learner");
    Ok(read_log(options, volume, true)?)
}

/// Starts the log and opens the engine. A damaged engine is quarantined.
pub fn open(
    options: &Options,
    identity: &IdentityFile,
    log: OpenedLog,
) -> Result<Stores, StartError> {
    let (engine, writer) = match options.data.volume() {
        Some(volume) => {
            identity.record_log_created().map_err(|error| StartError::File(error.to_string()))?;
            (open_or_replace_engine(options, identity, volume.as_ref())?, volume.log_writer())
        }
        None => (Arc::new(MemoryEngine::volatile()) as Arc<dyn Engine>, writer_thread()),
    };
    let (log, groups) = log;
    Ok(Stores { log: NodeLog::start(log, groups, writer), engine })
}

pub fn read_log(
    options: &Options,
    volume: &dyn Volume,
    create: bool,
) -> Result<OpenedLog, StorageError> {
    let cipher = options.cipher.clone();
    volume.open_log(LogOptions { create, cipher, ..LogOptions::default() })
}

/// Whether the region has other nodes, from which this node could recover its data.
pub fn has_region_peers(options: &Options, identity: &IdentityFile) -> bool {
    let members = identity.members();
    members.iter().any(|(id, member)| *id != options.node.0 && member.region == options.region)
}

pub fn engine_options(options: &Options) -> EngineOptions {
    EngineOptions {
        memory_bytes: options.engine_memory_bytes,
        cache_bytes: options.engine_cache_bytes,
        open_files: Budget::current().table_files,
        now: || STARTED.get_or_init(rt::now).elapsed(),
        cipher: options.cipher.clone(),
    }
}

/// When the first engine was opened.
static STARTED: OnceLock<rt::Instant> = OnceLock::new();

fn open_or_replace_engine(
    options: &Options,
    identity: &IdentityFile,
    volume: &dyn Volume,
) -> Result<Arc<dyn Engine>, StorageError> {
    let engine_options = engine_options(options);
    let open = || volume.open_engine(options.engine, &engine_options);
    match open() {
        Err(error @ StorageError::Corrupt { .. }) => {
            let quarantined =
                volume.quarantine(Store::Engine, options.clock.now_ms())?.unwrap_or_default();
            tracing::warn!(%error, aside = %quarantined.display(),
                "the engine is damaged: it is quarantined and every replica is rebuilt");
            if !has_region_peers(options, identity) {
                tracing::error!(aside = %quarantined.display(),
                    "keep the quarantined engine: the region has no other node, so it may be the only copy of \
                     the data; see docs/operations/damaged-data.md");
            }
            open()
        }
        opened => opened,
    }
}
