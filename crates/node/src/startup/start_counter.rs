//! Start counters: this node's own, and the latest that it has seen from each region peer.
//!
//! A node advances its counter at each start and periodically while it runs, so that an older copy of its data
//! directory has a lower value than its peers remember (`recovery/rollback.rs`).
//!
//! # Invariants
//!
//! - [`StartCounter::own`] is durable.
//! - Opening does not advance the counter. Otherwise a copy that is refused, or that crashes during each start,
//!   would overtake the value that its peers remember.

use meridian_raft::rt;
use meridian_replica::options::DataDir;
use meridian_replica::volume::Volume;
use meridian_storage::StorageError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex};

const FORMAT: u32 = 1;
const FILE: &str = "starts.json";

/// The content of `starts.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    format: u32,
    own: u64,
    /// Tells this data directory from one that replaced it. Older versions drop it, and it is then chosen again.
    #[serde(default = "rt::random")]
    directory: u64,
    /// The latest report of each region peer.
    #[serde(rename = "neighbours")]
    region_peers: BTreeMap<u64, Heard>,
}

/// One report of a region peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Heard {
    /// The highest number so far.
    start: u64,
    /// Identifies the report, because a peer of release 0.2.0 may repeat it.
    tag: u64,
    /// The highest number before it.
    before: u64,
}

pub struct StartCounter {
    volume: Option<Arc<dyn Volume>>,
    /// Unlike that of any other start.
    tag: u64,
    stored: Mutex<Stored>,
    /// Held while the file is replaced, so that `stored` is never locked during a sync.
    writing: Mutex<()>,
}

impl StartCounter {
    pub fn open(data: &DataDir) -> Result<Self, String> {
        let fresh = Stored {
            format: FORMAT,
            own: 0,
            directory: rt::random(),
            region_peers: BTreeMap::new(),
        };
        let Some(volume) = data.volume() else {
            return Ok(StartCounter::new(None, fresh));
        };
        let file = volume.path().join(FILE);
        let failed = |why: String| format!("{}: {why}", file.display());
        let stored: Stored = match volume.read(FILE) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| failed(e.to_string()))?,
            Err(error) if error.kind() == ErrorKind::NotFound => fresh,
            Err(error) => return Err(StorageError::io("read", &file, error).to_string()),
        };
        if stored.format != FORMAT {
            return Err(failed(format!("format {} is not known", stored.format)));
        }
        // The directory's id may be new. A node on a full disk starts all the same.
        match volume.replace_json(FILE, &stored) {
            Err(error) if !is_full(&error) => {
                Err(StorageError::io("write", &file, error).to_string())
            }
            Ok(()) | Err(_) => Ok(StartCounter::new(Some(volume), stored)),
        }
    }

    fn new(volume: Option<Arc<dyn Volume>>, stored: Stored) -> Self {
        StartCounter { volume, tag: rt::random(), stored: stored.into(), writing: Mutex::default() }
    }

    /// The value of this node's counter; none without a data directory.
    pub fn own(&self) -> Option<u64> {
        self.volume.as_ref().map(|_| self.stored.lock().expect("no holder panics").own)
    }

    /// Tells this process from every other one.
    pub fn tag(&self) -> u64 {
        self.tag
    }

    /// The id of the data directory.
    pub fn directory(&self) -> u64 {
        self.stored.lock().expect("no holder panics").directory
    }

    /// Advances the counter past its own value and past one that a peer remembers, and stores it together with the
    /// peers' counters. It blocks during the sync, and leaves the counter unchanged if that fails.
    pub fn advance(&self, remembered: u64) {
        let Some(volume) = &self.volume else { return };
        let _writing = self.writing.lock().expect("no holder panics");
        let mut next = self.stored.lock().expect("no holder panics").clone();
        next.own = next.own.max(remembered).saturating_add(1);
        match volume.replace_json(FILE, &next) {
            Ok(()) => self.stored.lock().expect("no holder panics").own = next.own,
            Err(error) => tracing::warn!(%error, "the start counter could not be advanced"),
        }
    }

    /// Records a peer's report and returns the highest value among its earlier ones. The next
    /// [`StartCounter::advance`] stores it.
    pub fn hear(&self, node: u64, start: u64, tag: u64) -> u64 {
        let mut stored = self.stored.lock().expect("no holder panics");
        let known = stored.region_peers.get(&node).copied().unwrap_or_default();
        if known.tag == tag {
            return known.before;
        }
        let heard = Heard { start: start.max(known.start), tag, before: known.start };
        stored.region_peers.insert(node, heard);
        heard.before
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
        assert_eq!(first.hear(2, 5, 17), 0);
        first.advance(7);
        for _ in 0..3 {
            assert_eq!(open().own(), Some(8));
        }
        assert_eq!(open().hear(2, 1, 18), 5);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_node_on_a_full_disk_reports_no_value_that_it_could_forget() {
        let dir = tempfile::tempdir().unwrap();
        let open = || StartCounter::open(&DataDir::Path(dir.path().to_owned())).unwrap();
        open().advance(0);
        // What is written before it takes the file's place goes where there is never room.
        std::os::unix::fs::symlink("/dev/full", dir.path().join("starts.json.new")).unwrap();
        let full = open();
        full.advance(0);
        assert_eq!(full.own(), Some(1));
    }
}
