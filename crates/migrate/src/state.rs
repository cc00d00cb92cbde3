//! The durable state of one table's migration, and the locks of its directory.
//!
//! # Invariants
//!
//! - The file is replaced atomically, and only by the process that holds `owner.lock`.
//! - `finish` holds `finish.lock` to make a running migration release `owner.lock`.
//!
//! Tested below, and by `tests/operations/migration/test_migrate.py`.

use crate::indexes::IndexPlan;
use crate::items::Key;
use crate::shards::Shards;
use crate::streams::may_trim_early;
use anyhow::{Context, bail};
use meridian_client::operator_file::{self, GENERATED_BYTES_MAX};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

const FORMAT: u64 = 2;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Nothing has been written to the target.
    #[default]
    Preparing,
    Copying,
    Following,
    Finished,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentState {
    pub after: Option<Key>,
    pub is_done: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    pub phase: Phase,
    /// The identities of the tables, which change if a table is recreated.
    pub source: String,
    pub target: String,
    pub stream: String,
    /// The view type that the target's stream receives at the end; none if the application had no stream.
    pub view_type: Option<String>,
    /// True once the migration may have enabled, or disabled, the source's stream.
    pub enabled_stream: bool,
    pub disabled_stream: bool,
    pub segments: Vec<SegmentState>,
    pub shards: Shards,
    pub copied_items: u64,
    pub copied_bytes: u64,
    pub applied_changes: u64,
    /// True if the migration created the target, whose capacity and indexes therefore follow the source's.
    #[serde(default)]
    pub created_target: bool,
    #[serde(default)]
    pub indexes: IndexPlan,
    /// True unless every write to the target is known to have ended.
    #[serde(default)]
    pub is_writing: bool,
    /// The items that a delayed write may have overwritten, each with the time of its oldest change at risk.
    #[serde(default)]
    pub suspects: BTreeMap<Key, u64>,
    /// True if the stream may have lost records without an error, so that its end proves nothing.
    #[serde(default)]
    pub needs_comparison: bool,
}

#[derive(Serialize)]
struct Stored<'a> {
    format: u64,
    #[serde(flatten)]
    state: &'a State,
}

impl State {
    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&Stored { format: FORMAT, state: self })
            .expect("all map keys of the state are strings")
    }

    fn decode(bytes: &[u8]) -> anyhow::Result<State> {
        let value: serde_json::Value = serde_json::from_slice(bytes)?;
        match value["format"].as_u64() {
            Some(1) => Ok(State::from_format_1(serde_json::from_value(value)?)),
            Some(FORMAT) => Ok(serde_json::from_value(value)?),
            _ => {
                bail!("format {} is not supported; use the release that wrote it", value["format"])
            }
        }
    }

    /// Format 1 records neither writes in flight nor shards that were read late.
    fn from_format_1(state: State) -> State {
        State {
            is_writing: matches!(state.phase, Phase::Copying | Phase::Following),
            needs_comparison: state.phase == Phase::Following && may_trim_early(&state.stream),
            ..state
        }
    }
}

/// The state in memory, and its directory.
pub struct Store {
    pub dir: StateDir,
    pub state: Arc<Mutex<State>>,
    /// Keeps concurrent saves in order.
    saving: Mutex<()>,
}

impl Store {
    pub fn new(dir: StateDir) -> Store {
        Store { dir, state: Arc::default(), saving: Mutex::default() }
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Changes the state and saves it.
    pub fn update(&self, change: impl FnOnce(&mut State)) -> anyhow::Result<()> {
        tokio::task::block_in_place(|| {
            let _saving = self.saving.lock().expect("the lock is not poisoned");
            let state = {
                let mut state = self.lock();
                change(&mut state);
                state.clone()
            };
            self.dir.save(&state)
        })
    }
}

/// A lock on a file of the state directory. It is released when it is dropped, or when the process ends.
pub struct Lock(#[expect(dead_code, reason = "closing the file releases the lock")] File);

pub struct StateDir(PathBuf);

impl StateDir {
    pub fn new(root: &Path, target_table: &str) -> StateDir {
        StateDir(root.join(target_table))
    }

    pub fn path(&self) -> std::path::Display<'_> {
        self.0.display()
    }

    pub fn try_lock_owner(&self) -> anyhow::Result<Option<Lock>> {
        self.try_lock("owner.lock")
    }

    pub fn try_lock_finish(&self) -> anyhow::Result<Option<Lock>> {
        self.try_lock("finish.lock")
    }

    fn try_lock(&self, name: &str) -> anyhow::Result<Option<Lock>> {
        let failed = || format!("cannot use the state directory {}", self.path());
        std::fs::create_dir_all(&self.0).with_context(failed)?;
        let file = File::create(self.0.join(name)).with_context(failed)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Lock(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error).with_context(failed),
        }
    }

    pub fn load(&self) -> anyhow::Result<Option<State>> {
        let file = self.0.join("state.json");
        let loaded = match operator_file::read_bytes(&file, GENERATED_BYTES_MAX) {
            Ok(bytes) => State::decode(&bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => Err(error.into()),
        };
        loaded.map(Some).with_context(|| format!("cannot read {}", file.display()))
    }

    fn save(&self, state: &State) -> anyhow::Result<()> {
        let save = || {
            let temporary = self.0.join("state.json.new");
            let mut file = File::create(&temporary)?;
            file.write_all(&state.encode())?;
            file.sync_all()?;
            std::fs::rename(temporary, self.0.join("state.json"))?;
            File::open(&self.0)?.sync_all()
        };
        save().with_context(|| format!("cannot save the state in {}", self.path()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_of_format_1_is_read() {
        let sample = include_str!("../samples/migration-state-1.json");
        let state = State::decode(sample.as_bytes()).unwrap();
        assert_eq!((state.phase, state.shards.ready().count()), (Phase::Copying, 2));
        assert!(state.is_writing && !state.created_target && !state.needs_comparison);
    }

    #[test]
    fn the_sample_of_format_2_is_read_and_written() {
        let sample = include_str!("../samples/migration-state-2.json").trim_end();
        let state = State::decode(sample.as_bytes()).unwrap();
        assert_eq!((state.suspects.len(), state.indexes.pending_creations().len()), (1, 1));
        assert_eq!(state.encode(), sample.as_bytes());
        assert!(State::decode(sample.replacen(":2,", ":3,", 1).as_bytes()).is_err());
    }

    #[test]
    fn an_oversized_state_is_not_read() {
        let name = format!("meridian-oversized-state-{}", std::process::id());
        let dir = StateDir::new(&std::env::temp_dir(), &name);
        std::fs::create_dir_all(&dir.0).unwrap();
        File::create(dir.0.join("state.json")).unwrap().set_len(GENERATED_BYTES_MAX + 1).unwrap();
        let error = format!("{:#}", dir.load().map(drop).unwrap_err());
        std::fs::remove_dir_all(&dir.0).unwrap();
        assert!(error.ends_with("state.json: it is larger than the limit of 128 MiB"), "{error}");
    }
}
