//! Start counters: this node's own, and the latest that it has seen from each region peer.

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
    /// How often the node was started.
    own: u64,
    /// Tells this data directory from one that replaced it. Older versions drop it, and it is then chosen again.
    #[serde(default = "rt::random")]
    directory: u64,
    /// The latest known start of each region peer.
    #[serde(rename = "neighbours")]
    region_peers: BTreeMap<u64, Heard>,
}

/// One start of a region peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Heard {
    /// The highest number so far.
    start: u64,
    /// Identifies the start, because a peer may report the same start more than once.
    tag: u64,
    /// The highest number before it.
    before: u64,
}

/// Numbers of starts.
pub struct StartCounter {
    volume: Option<Arc<dyn Volume>>,
    /// Unlike that of any other start.
    tag: u64,
    /// False where the number of this start is not on disk: the next one may have the same.
    is_counted: bool,
    stored: Mutex<Stored>,
}

impl StartCounter {
    /// Reads them, and counts this start.
    pub fn open(data: &DataDir) -> Result<Self, String> {
        let fresh = Stored {
            format: FORMAT,
            own: 0,
            directory: rt::random(),
            region_peers: BTreeMap::new(),
        };
        let Some(volume) = data.volume() else {
            let stored = fresh.into();
            return Ok(StartCounter { volume: None, tag: rt::random(), is_counted: false, stored });
        };
        let file = volume.path().join(FILE);
        let failed = |why: String| format!("{}: {why}", file.display());
        let mut stored: Stored = match volume.read(FILE) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| failed(e.to_string()))?,
            Err(error) if error.kind() == ErrorKind::NotFound => fresh,
            Err(error) => return Err(StorageError::io("read", &file, error).to_string()),
        };
        if stored.format != FORMAT {
            return Err(failed(format!("format {} is not known", stored.format)));
        }
        stored.own += 1;
        let is_counted = match volume.replace_json(FILE, &stored) {
            Ok(()) => true,
            // It starts all the same, and says no number that it could say again.
            Err(error) if is_full(&error) => {
                tracing::warn!(%error, "this start is not counted");
                false
            }
            Err(error) => return Err(StorageError::io("write", &file, error).to_string()),
        };
        Ok(StartCounter {
            volume: Some(volume),
            tag: rt::random(),
            is_counted,
            stored: stored.into(),
        })
    }

    /// The number of this start, and what tells it from every other; none where it was not counted.
    pub fn own(&self) -> Option<(u64, u64)> {
        let own = self.stored.lock().expect("no holder panics").own;
        self.is_counted.then_some((own, self.tag))
    }

    /// Tells this process from every other one.
    pub fn tag(&self) -> u64 {
        self.tag
    }

    /// The id of the data directory.
    pub fn directory(&self) -> u64 {
        self.stored.lock().expect("no holder panics").directory
    }

    /// Takes back the count of a start that no other node has heard of. A copy that is refused again and again would
    /// otherwise overtake the original, and no longer be recognised as old.
    pub fn take_back(&self) {
        let mut stored = self.stored.lock().expect("no holder panics");
        stored.own = stored.own.saturating_sub(1);
        if let Err(error) = self.store(&stored) {
            tracing::warn!(%error, "the refused start stays counted");
        }
    }

    /// Advances the counter past a number that a peer has recorded, so that the next start does not
    /// reuse a number.
    pub fn go_on_above(&self, remembered: u64) {
        let mut stored = self.stored.lock().expect("no holder panics");
        if remembered < stored.own {
            return;
        }
        stored.own = remembered + 1;
        if let Err(error) = self.store(&stored) {
            tracing::warn!(%error, "the number of this start is not noted");
        }
    }

    /// Records a peer's start and returns the highest number among its earlier starts.
    pub fn hear(&self, node: u64, start: u64, tag: u64) -> u64 {
        let mut stored = self.stored.lock().expect("no holder panics");
        let known = stored.region_peers.get(&node).copied().unwrap_or_default();
        if known.tag == tag {
            return known.before;
        }
        let heard = Heard { start: start.max(known.start), tag, before: known.start };
        stored.region_peers.insert(node, heard);
        // What is not on disk is not remembered, which only makes this node a worse witness.
        if let Err(error) = self.store(&stored) {
            tracing::warn!(%error, "a peer's start could not be recorded");
        }
        heard.before
    }

    fn store(&self, stored: &Stored) -> std::io::Result<()> {
        self.volume.as_ref().map_or(Ok(()), |volume| volume.replace_json(FILE, stored))
    }
}

fn is_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_start_on_a_full_disk_makes_no_later_one_look_old() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::Path(dir.path().to_owned());
        for number in 1..=3 {
            assert_eq!(StartCounter::open(&data).unwrap().own().unwrap().0, number);
        }
        // What is written before it takes the file's place goes where there is never room.
        let next = dir.path().join("starts.json.new");
        std::os::unix::fs::symlink("/dev/full", &next).unwrap();
        let uncounted = StartCounter::open(&data).unwrap();
        assert_eq!(uncounted.own(), None);
        std::fs::remove_file(&next).unwrap();
        // Space is freed, and a peer starts.
        assert_eq!(uncounted.hear(2, 5, 17), 0);
        assert!(StartCounter::open(&data).unwrap().own().unwrap().0 > 3);
    }
}
