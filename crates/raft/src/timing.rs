//! The timing of elections and of engine persists.
//!
//! Tested by every simulation seed.

use meridian_base::GroupId;
use meridian_runtime as rt;
use openraft::{SnapshotPolicy, StepDownPolicy};
use std::time::Duration;

/// Entries between two points at which the engine is made durable and the log may be purged.
const SNAPSHOT_ENTRIES: u64 = 4096;
/// The number of entries by which a member must lag to be sent a snapshot instead of entries.
const LAG_ENTRIES_MAX: u64 = 32768;

/// The heartbeat interval and election timeouts, which determine how fast a group detects a failed leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat_ms: u64,
    pub election_ms_min: u64,
    pub election_ms_max: u64,
    /// Set for a partition whose voters are in several regions ([`crate::wide_area`]).
    pub round_trip_ms: Option<u64>,
}

impl Timing {
    /// For groups within a region.
    pub const REGIONAL: Timing = Timing {
        heartbeat_ms: 150,
        election_ms_min: 300,
        election_ms_max: 500,
        round_trip_ms: None,
    };
    /// For the global group, whose members have round trips of up to 600 ms, because openraft times
    /// out a heartbeat after one interval.
    pub const GLOBAL: Timing = Timing {
        heartbeat_ms: 900,
        election_ms_min: 2500,
        election_ms_max: 4000,
        round_trip_ms: None,
    };

    /// For a partition whose voters are in several regions. Only the lease matters, because such a group schedules its
    /// own elections. openraft uses the shortest election timeout as the timeout of vote requests.
    pub fn wide_area(round_trip_ms: u64) -> Timing {
        let lease_ms = (4 * round_trip_ms + 300).max(600);
        Timing {
            heartbeat_ms: lease_ms / 3,
            election_ms_min: lease_ms - 1,
            election_ms_max: lease_ms,
            round_trip_ms: Some(round_trip_ms),
        }
    }

    pub(crate) fn heartbeat(self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    /// How long openraft refuses votes after it has heard a leader.
    pub(crate) fn lease(self) -> Duration {
        Duration::from_millis(self.election_ms_max)
    }

    /// A random election timeout, which begins when the lease ends.
    pub(crate) fn election_timeout(self) -> Duration {
        let jitter_ms = rt::random_below(self.election_ms_max - self.election_ms_min);
        Duration::from_millis(self.election_ms_min + jitter_ms)
    }

    /// The openraft configuration of a group.
    pub(crate) fn config(self, group: GroupId) -> openraft::Config {
        openraft::Config {
            cluster_name: group.to_string(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_ms_min,
            election_timeout_max: self.election_ms_max,
            // `election_guard.rs` enables elections.
            enable_elect: false,
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(false),
            // `group/leadership.rs` deposes a removed leader. openraft's task for that would wake with every message.
            removed_leader_step_down: StepDownPolicy::Never,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_ENTRIES),
            // `purge.rs` decides which entries are purged, and when.
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: LAG_ENTRIES_MAX,
            api_channel_size: Some(4096),
            notification_channel_size: Some(4096),
            state_machine_channel_size: Some(256),
            ..openraft::Config::default()
        }
    }
}
