//! The file `starts.json`: this node's start history, the latest mark of each peer, and any evidence of a rollback.
//!
//! A node advances its counter at each start and periodically while it runs, so that an older copy of its data
//! directory lacks a mark that its peers remember (`recovery/rollback.rs`).
//!
//! # Invariants
//!
//! - [`StartCounter::own_mark`] is durable.
//! - Opening does not advance the counter. Otherwise a copy that is refused, or that crashes during each start,
//!   would overtake the value that its peers remember.
//! - Only [`StartCounter::start_new_history`] removes evidence.

use crate::recovery::start_history::StartHistory;
use meridian_replica::options::DataDir;
use meridian_replica::volume::Volume;
use meridian_runtime as rt;
use meridian_storage::StorageError;
use meridian_transport::StartMark;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Notify;

const FORMAT: u32 = 1;
const FILE: &str = "starts.json";

/// The content of `starts.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    format: u32,
    #[serde(flatten)]
    history: StartHistory,
    /// The reason why this directory is known to have been rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    evidence: Option<String>,
    /// Distinguishes this data directory from one that replaced it. It is chosen again if the file lacks it.
    #[serde(default = "rt::random")]
    directory: u64,
    /// The latest report of each region peer.
    #[serde(rename = "neighbours")]
    region_peers: BTreeMap<u64, PeerReport>,
}

/// One report of a region peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
struct PeerReport {
    /// The highest counter that the peer has reported.
    start: u64,
    /// The id of the start that produced that counter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<u64>,
    /// Identifies the report, so that a repeated one gets the same response.
    tag: u64,
    /// The highest counter before this report.
    before: u64,
}

pub struct StartCounter {
    volume: Option<Arc<dyn Volume>>,
    /// The random id of this start.
    tag: u64,
    stored: Mutex<Stored>,
    /// Held while the file is replaced, so that `stored` is never locked during a sync.
    writing: Mutex<()>,
    found_evidence: Notify,
}

impl StartCounter {
    pub fn open(data: &DataDir) -> Result<Self, String> {
        let fresh = Stored {
            format: FORMAT,
            history: StartHistory::default(),
            evidence: None,
            directory: rt::random(),
            region_peers: BTreeMap::new(),
        };
        let Some(volume) = data.volume() else {
            return Ok(StartCounter::new(None, fresh));
        };
        let file = volume.path().join(FILE);
        let failed = |reason: String| format!("{}: {reason}", file.display());
        let stored: Stored = match volume.read(FILE) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| failed(e.to_string()))?,
            Err(error) if error.kind() == ErrorKind::NotFound => fresh,
            Err(error) => return Err(StorageError::io("read", &file, error).to_string()),
        };
        if stored.format != FORMAT {
            return Err(failed(format!("unknown format {}", stored.format)));
        }
        // Store the directory's id, which may be new. A node with a full disk starts nevertheless.
        match volume.replace_json(FILE, &stored) {
            Err(error) if !is_full(&error) => {
                Err(StorageError::io("write", &file, error).to_string())
            }
            Ok(()) | Err(_) => Ok(StartCounter::new(Some(volume), stored)),
        }
    }

    fn new(volume: Option<Arc<dyn Volume>>, stored: Stored) -> Self {
        StartCounter {
            volume,
            tag: rt::random(),
            stored: stored.into(),
            writing: Mutex::default(),
            found_evidence: Notify::new(),
        }
    }

    fn stored(&self) -> MutexGuard<'_, Stored> {
        self.stored.lock().expect("the lock is not poisoned")
    }

    /// The latest mark of this node, or `None` without a data directory.
    pub fn own_mark(&self) -> Option<StartMark> {
        self.volume.as_ref().map(|_| self.stored().history.latest())
    }

    /// Whether the directory's history lacks a mark.
    pub fn lacks_mark(&self, mark: StartMark) -> bool {
        self.volume.is_some() && !self.stored().history.includes(mark)
    }

    pub fn rollback_evidence(&self) -> Option<String> {
        self.stored().evidence.clone()
    }

    /// Keeps the first evidence of a rollback. The next write stores it.
    pub fn record_evidence(&self, reason: String) {
        self.stored().evidence.get_or_insert(reason);
        self.found_evidence.notify_one();
    }

    /// Returns after a call of [`StartCounter::record_evidence`]. Only one task may wait.
    pub async fn await_evidence(&self) {
        self.found_evidence.notified().await;
    }

    /// The random id that distinguishes this process from every other one.
    pub fn tag(&self) -> u64 {
        self.tag
    }

    /// The id of the data directory.
    pub fn directory(&self) -> u64 {
        self.stored().directory
    }

    /// Stores a change, and then applies it. It blocks during the sync.
    fn write(&self, change: impl Fn(&mut Stored)) -> Result<(), String> {
        let Some(volume) = &self.volume else { return Ok(()) };
        let _writing = self.writing.lock().expect("the lock is not poisoned");
        let mut next = self.stored().clone();
        change(&mut next);
        let failed = |e| StorageError::io("write", &volume.path().join(FILE), e).to_string();
        volume.replace_json(FILE, &next).map_err(failed)?;
        change(&mut self.stored());
        Ok(())
    }

    /// Stores the peers' marks and the evidence.
    pub fn store(&self) {
        if let Err(error) = self.write(|_| ()) {
            tracing::warn!(error, "cannot store the start counters");
        }
    }

    /// Advances the counter, unless it cannot be stored.
    pub fn advance(&self) {
        if let Err(error) = self.write(|stored| stored.history.advance(self.tag)) {
            tracing::warn!(error, "cannot advance the start counter");
        }
    }

    /// Begins a new history, against which no mark up to `beyond` is evidence.
    pub fn start_new_history(&self, beyond: u64) -> Result<(), String> {
        self.write(|stored| {
            stored.history.renew(beyond);
            stored.evidence = None;
        })
    }

    /// The highest start mark that a peer has reported for itself.
    pub fn last_mark_of(&self, node: u64) -> Option<StartMark> {
        let report = *self.stored().region_peers.get(&node)?;
        Some(StartMark { counter: report.start, start: report.id })
    }

    /// Records a peer's report and returns the highest value among its earlier ones. The next write stores it.
    pub fn record_peer_report(&self, node: u64, mark: StartMark, tag: u64) -> u64 {
        let mut stored = self.stored();
        let known = stored.region_peers.entry(node).or_default();
        if known.tag != tag {
            known.tag = tag;
            known.before = known.start;
            if mark.counter > known.start {
                known.start = mark.counter;
                known.id = mark.start;
            }
        }
        known.before
    }
}

fn is_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_advancing_changes_the_counter_and_it_stores_the_peers_too() {
        let dir = tempfile::tempdir().unwrap();
        let open = || StartCounter::open(&DataDir::Path(dir.path().to_owned())).unwrap();
        let first = open();
        let mark = |counter, start| StartMark { counter, start: Some(start) };
        assert_eq!(first.record_peer_report(2, mark(5, 70), 17), 0);
        first.advance();
        for _ in 0..3 {
            assert_eq!(open().own_mark(), Some(mark(1, first.tag())));
        }
        let last = open();
        assert_eq!(last.record_peer_report(2, mark(5, 71), 18), 5);
        assert_eq!(last.last_mark_of(2), Some(mark(5, 70)));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_node_on_a_full_disk_reports_no_value_that_it_could_forget() {
        let dir = tempfile::tempdir().unwrap();
        let open = || StartCounter::open(&DataDir::Path(dir.path().to_owned())).unwrap();
        open().advance();
        // What is written before it takes the file's place goes where there is never room.
        std::os::unix::fs::symlink("/dev/full", dir.path().join("starts.json.new")).unwrap();
        let full = open();
        full.advance();
        assert_eq!(full.own_mark().unwrap().counter, 1);
    }
}
