//! `faults.json` in the data directory: the faults that a restarted process must restore.
//!
//! # Invariants
//!
//! - A deadline is stored as a time since boot, which no step of the wall clock moves. After a reboot every fault has
//!   expired, because nothing reliable says how long the machine was down. So the file needs no fsync.
//! - An unreadable file means no faults.
//!
//! Tested below and by `tests.rs`.

use meridian_admin::fault::{DURATION_MS_MAX, Fault, Member};
use meridian_runtime::os;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

const FILE: &str = "faults.json";
const FORMAT: u32 = 1;
/// The resolution of a stored uptime.
const UPTIME_RESOLUTION_MS: u64 = 1;

/// A fault with a deadline.
pub(super) struct TimedFault {
    pub fault: Fault,
    pub deadline: Instant,
}

impl TimedFault {
    pub fn remaining_ms(&self) -> u64 {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX)
    }
}

/// The contents of the file. Expired faults are included, with a deadline that has passed.
#[derive(Default)]
pub(super) struct RestoredFaults {
    pub faults: Vec<TimedFault>,
    pub members: Vec<Member>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    written: BootTimestamp,
    faults: Vec<StoredFault>,
    members: Vec<Member>,
}

#[derive(Serialize, Deserialize)]
struct StoredFault {
    #[serde(flatten)]
    fault: Fault,
    /// The remaining duration at the time when the file was written.
    remaining_ms: u64,
}

/// A point in time that another process can compare with its own.
#[derive(Serialize, Deserialize)]
struct BootTimestamp {
    boot_id: String,
    uptime_ms: u64,
    wall_ms: u64,
}

impl BootTimestamp {
    fn now() -> io::Result<BootTimestamp> {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Ok(BootTimestamp {
            boot_id: os::boot_id()?,
            uptime_ms: ms(os::uptime()),
            wall_ms: ms(wall),
        })
    }

    /// An upper bound of the time since `earlier`; `None` after a reboot. The wall clock can only raise the bound,
    /// which is needed in containers whose uptime is reset when they restart.
    fn ms_since(&self, earlier: &BootTimestamp) -> Option<u64> {
        let is_same_boot = self.boot_id == earlier.boot_id;
        let uptime_ms = self.uptime_ms.checked_sub(earlier.uptime_ms).filter(|_| is_same_boot)?;
        let wall_ms = self.wall_ms.saturating_sub(earlier.wall_ms);
        Some(uptime_ms.saturating_add(UPTIME_RESOLUTION_MS).max(wall_ms))
    }
}

pub(super) fn write(dir: &Path, faults: &[TimedFault], members: Vec<Member>) -> io::Result<()> {
    let written = BootTimestamp::now()?;
    let stored = |timed: &TimedFault| StoredFault {
        fault: timed.fault.clone(),
        remaining_ms: timed.remaining_ms(),
    };
    let faults = faults.iter().map(stored).collect();
    let bytes = serde_json::to_vec(&Stored { format: FORMAT, written, faults, members })?;
    let new = dir.join(format!("{FILE}.new"));
    std::fs::write(&new, bytes)?;
    std::fs::rename(new, dir.join(FILE))
}

pub(super) fn delete(dir: &Path) -> io::Result<()> {
    match std::fs::remove_file(dir.join(FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(super) fn read(dir: &Path) -> RestoredFaults {
    let file = dir.join(FILE);
    let now = Instant::now();
    let restored =
        std::fs::read(&file).and_then(|bytes| decode(&bytes, &BootTimestamp::now()?, now));
    restored.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(file = %file.display(), %error, "stored faults are unreadable and ignored");
        }
        RestoredFaults::default()
    })
}

fn decode(bytes: &[u8], moment: &BootTimestamp, now: Instant) -> io::Result<RestoredFaults> {
    let stored: Stored = serde_json::from_slice(bytes)?;
    if stored.format != FORMAT {
        return Err(io::Error::other(format!("format {} is not known", stored.format)));
    }
    let elapsed_ms = moment.ms_since(&stored.written).unwrap_or(u64::MAX);
    let timed = |StoredFault { fault, remaining_ms }| {
        let remaining_ms = DURATION_MS_MAX.min(remaining_ms).saturating_sub(elapsed_ms);
        TimedFault { fault, deadline: now + Duration::from_millis(remaining_ms) }
    };
    Ok(RestoredFaults {
        faults: stored.faults.into_iter().map(timed).collect(),
        members: stored.members,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = r#"{"format":1,"written":{"boot_id":"b","uptime_ms":50000,"wall_ms":9000000},
        "faults":[{"id":"f1","kind":"clock","offset_ms":-1000,"target":{"node":1},"remaining_ms":30000}],
        "members":[{"node":1,"region":"r","zone":"a","admin":"h:1"}]}"#;

    #[test]
    fn no_change_of_a_clock_extends_a_fault() {
        let remaining_ms = |boot_id: &str, uptime_ms, wall_ms| {
            let moment = BootTimestamp { boot_id: boot_id.into(), uptime_ms, wall_ms };
            let now = Instant::now();
            let restored = decode(FORMAT_1.as_bytes(), &moment, now).unwrap();
            (restored.faults[0].deadline - now).as_millis()
        };
        assert_eq!(remaining_ms("b", 60_000, 9_010_000), 19_999);
        assert_eq!(remaining_ms("b", 60_000, 1_000), 19_999, "the wall clock was set back");
        assert_eq!(remaining_ms("b", 80_000, 1_000), 0);
        assert_eq!(remaining_ms("c", 60_000, 9_010_000), 0, "a reboot");
        assert_eq!(remaining_ms("b", 40_000, 9_010_000), 0, "a container's uptime restarted");
        assert_eq!(remaining_ms("b", 51_000, 9_060_000), 0, "and has passed the old one");
    }
}
