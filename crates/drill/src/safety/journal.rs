//! The record of what a drill has changed, or is about to change, in a cluster: one JSON file for each drill.
//!
//! # Invariants
//!
//! - A change is on disk before it is made, and is removed only after it has been undone.
//! - A running drill holds a lock on its journal, so that `drill cleanup` never undoes a live drill.
//! - A journal contains no secret and no command.
//! - The cluster's copy (`lease`) has the claims, but neither faults nor tables.
//!
//! Tested below.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io::Write as _;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use meridian_admin::fault::FaultKind;
use meridian_client::operator_file::{self, GENERATED_BYTES_MAX};
use meridian_control::drills::lease::{Claims, ID_PREFIX, is_drill_id};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::cluster::process::Process;

/// Version of the file's format.
const FORMAT: u32 = 1;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    pub format: u32,
    pub cluster_id: Option<String>,
    /// URL of the router, which identifies the cluster while no node responds.
    pub router: String,
    pub tables: Vec<String>,
    /// How each fault is undone, by the id of the fault.
    pub faults: BTreeMap<String, Undo>,
    #[serde(flatten)]
    pub claims: Claims,
    /// The regions that the faults of the present trial will hit.
    #[serde(default)]
    pub planned: BTreeSet<String>,
    /// Absent if the drill has no lease, as on its own playground.
    pub lease: Option<LeaseTerms>,
    /// Increases with every change of the journal.
    #[serde(default)]
    pub version: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTerms {
    pub id: String,
    pub duration_ms: u64,
}

impl Deref for Changes {
    type Target = Claims;

    fn deref(&self) -> &Claims {
        &self.claims
    }
}

impl DerefMut for Changes {
    fn deref_mut(&mut self) -> &mut Claims {
        &mut self.claims
    }
}

impl Changes {
    /// The claims to store in the cluster. They include the planned faults, because a fault can break the quorum needed
    /// to record later claims.
    pub fn claims_to_publish(&self) -> Claims {
        let mut claims = self.claims.clone();
        for region in &self.planned {
            claims.regions.entry(region.clone()).or_default().disrupted = true;
        }
        claims
    }
}

/// How a fault is ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "undo", rename_all = "kebab-case")]
pub enum Undo {
    StopFault {
        nodes: Vec<u64>,
    },
    /// No drill writes this, but a stored journal can have it; see [`crate::legacy::stop_untimed_fault`].
    StopUntimedFault {
        fault: FaultKind,
        nodes: Vec<u64>,
    },
    StartNodes {
        nodes: Vec<u64>,
    },
    Continue {
        processes: Vec<Process>,
    },
    PassPackets {
        processes: Vec<Process>,
    },
}

pub struct Journal {
    changes: watch::Sender<Changes>,
    /// The file and its lock; absent for a playground that is deleted with the drill.
    file: Option<(PathBuf, File)>,
}

/// Returns the `given` directory, or else the default below the user's state directory.
pub fn directory(given: Option<&Path>) -> PathBuf {
    let variable =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    let usual = || {
        state
            .map(|state| state.join("meridian/drills"))
            .filter(|path| fs::create_dir_all(path).is_ok())
    };
    given.map(Path::to_owned).or_else(usual).unwrap_or_else(|| ".meridian-drills".into())
}

impl Journal {
    /// A journal in `directory`, or only in memory.
    pub fn create(
        directory: Option<&Path>,
        name: &str,
        changes: Changes,
    ) -> anyhow::Result<Journal> {
        let mut journal = Journal {
            changes: watch::Sender::new(Changes { format: FORMAT, ..changes }),
            file: None,
        };
        if let Some(directory) = directory {
            let failed = || {
                format!(
                    "cannot create a journal in {}; choose another --state-dir",
                    directory.display()
                )
            };
            fs::create_dir_all(directory).with_context(failed)?;
            let path = directory.join(format!("{name}.json"));
            let lock = lock(&path).with_context(failed)?.with_context(failed)?;
            journal.file = Some((path, lock));
        }
        Ok(journal)
    }

    /// Opens and locks each journal in `directory` whose drill no longer runs. An unreadable journal yields an error.
    pub fn open_abandoned(directory: &Path) -> Vec<anyhow::Result<Journal>> {
        let paths =
            fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut paths: Vec<PathBuf> = paths.filter(|path| is_journal(path)).collect();
        paths.sort();
        let open = |path: &PathBuf| {
            Journal::open(path)
                .with_context(|| format!("cannot read the journal {}", path.display()))
                .transpose()
        };
        paths.iter().filter_map(open).collect()
    }

    fn open(path: &Path) -> anyhow::Result<Option<Journal>> {
        let Some(lock) = lock(path)? else { return Ok(None) };
        let bytes = operator_file::read_bytes(path, GENERATED_BYTES_MAX)?;
        let changes: Changes = serde_json::from_slice(&bytes)?;
        ensure!(changes.format == FORMAT, "a newer version of Meridian wrote it");
        Ok(Some(Journal {
            changes: watch::Sender::new(changes),
            file: Some((path.to_owned(), lock)),
        }))
    }

    pub fn changes(&self) -> Changes {
        self.changes.borrow().clone()
    }

    pub fn subscribe(&self) -> watch::Receiver<Changes> {
        self.changes.subscribe()
    }

    /// Applies `edit`, and returns when the result is on disk.
    pub fn record(&self, edit: impl FnOnce(&mut Changes)) -> anyhow::Result<()> {
        self.changes.send_modify(|changes| {
            edit(changes);
            changes.version += 1;
        });
        let Some((path, _)) = &self.file else { return Ok(()) };
        let write = || -> std::io::Result<()> {
            let temporary = path.with_extension("new");
            let mut file = File::create(&temporary)?;
            file.write_all(&serde_json::to_vec_pretty(&*self.changes.borrow())?)?;
            file.sync_all()?;
            fs::rename(temporary, path)?;
            File::open(path.with_file_name("."))?.sync_all()
        };
        write().with_context(|| format!("cannot write the journal {}", path.display()))
    }

    /// Deletes the journal when everything has been undone.
    pub fn delete(&self) {
        if let Some((path, _)) = &self.file {
            // A failure is harmless, because the journal lists nothing to undo.
            let _ = fs::remove_file(path);
            let _ = fs::remove_file(path.with_extension("lock"));
        }
    }
}

/// A new name for a drill's table and journal.
pub fn new_name() -> String {
    format!("{ID_PREFIX}{:016x}", rand::random::<u64>())
}

/// Whether a file is named like a journal. The directory may contain unrelated files.
fn is_journal(path: &Path) -> bool {
    path.file_name().and_then(|name| name.to_str()?.strip_suffix(".json")).is_some_and(is_drill_id)
}

/// Locks a journal; `None` if a running drill has it. The lock has its own file because the journal is replaced.
fn lock(journal: &Path) -> std::io::Result<Option<File>> {
    let file = File::create(journal.with_extension("lock"))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::load::eventually;
    use std::time::Duration;

    #[tokio::test]
    async fn a_journal_is_abandoned_only_when_its_drill_has_ended() {
        let folder = tempfile::tempdir().unwrap();
        let journal =
            Journal::create(Some(folder.path()), &new_name(), Changes::default()).unwrap();
        journal.record(|changes| changes.tables.push("drill-1".into())).unwrap();
        assert!(Journal::open_abandoned(folder.path()).is_empty());
        drop(journal);
        // A child that another test is starting shares the lock until it executes.
        let mut found = Vec::new();
        let unlocked = async || {
            found = Journal::open_abandoned(folder.path());
            !found.is_empty()
        };
        assert!(eventually(Duration::from_secs(30), unlocked).await);
        let found = found.remove(0).unwrap();
        assert_eq!(found.changes().tables, ["drill-1"]);
        found.delete();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn the_cluster_learns_of_a_fault_before_the_trial() {
        let changes = Changes { planned: ["a".to_owned()].into(), ..Changes::default() };
        assert!(changes.disrupted_regions().is_empty());
        assert_eq!(changes.claims_to_publish().disrupted_regions(), ["a"]);
    }

    #[test]
    fn files_of_others_are_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        let names = ["composer.json", "composer.lock", "drill-notes.json"];
        names.iter().for_each(|name| fs::write(folder.path().join(name), "{}").unwrap());
        assert!(Journal::open_abandoned(folder.path()).is_empty());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), names.len());
        assert_eq!(fs::read(folder.path().join("composer.lock")).unwrap(), b"{}");
    }

    #[test]
    fn the_sample_of_format_1_is_read() {
        let changes: Changes =
            serde_json::from_str(include_str!("../../samples/journal-1.json")).unwrap();
        assert_eq!(changes.faults.len(), 5);
        assert_eq!(changes.regions["us-east-1"].expected[1], (2, "Lost".to_owned()));
    }

    #[test]
    fn an_oversized_journal_is_not_read() {
        let folder = tempfile::tempdir().unwrap();
        let file = File::create(folder.path().join(format!("{}.json", new_name()))).unwrap();
        file.set_len(GENERATED_BYTES_MAX + 1).unwrap();
        let opened = Journal::open_abandoned(folder.path()).remove(0);
        let error = format!("{:#}", opened.map(drop).unwrap_err());
        assert!(error.ends_with("it is larger than the limit of 128 MiB"), "{error}");
    }
}
