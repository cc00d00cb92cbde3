//! Finds the standby that replaces the last serving region, and what it lacks of that region's writes.
//!
//! The failed region's log positions are unknown, so the evidence is the closed timestamps that the standby has received.
//!
//! # Invariants
//!
//! - A standby that cannot show such a timestamp for every table that it shares is not current. Its nodes forget the
//!   timestamps when they stop, so that includes a region which was shut down until after the failure.
//!
//! Tested by `cluster_tests/regions/last_region.rs` of `meridian-node`.

use crate::context::Replication;
use crate::replication_status::RegionReplicationStatus;
use meridian_base::boxed;
use meridian_base::limits::CLOCK_AHEAD_MS_MAX;
use meridian_control::global::{GlobalState, RegionStatus, STANDBY_LAG_MS_MAX};
use meridian_control::table::ReplicaStatus;
use meridian_control::time::iso_label;
use meridian_geo::ReceivedTimestamps;

/// A region that is out of service, responds, and has a quorum.
#[derive(Debug)]
pub struct Standby {
    pub name: String,
    pub is_lost: bool,
    /// Whether it was receiving the failed region's changes until that failed.
    pub is_current: bool,
    /// The table that is furthest behind. `None` if the regions share no asynchronously replicated table.
    oldest: Option<TableProgress>,
}

#[derive(Debug)]
struct TableProgress {
    table: String,
    /// The time up to which the standby has the failed region's writes, if that is known.
    closed_ms: Option<u64>,
}

impl Standby {
    /// Whether its reactivation loses no more than an ordinary failover, and overrides no earlier decision.
    pub fn is_safe(&self) -> bool {
        self.is_current && !self.is_lost
    }

    /// A sentence about the writes of `failed` that the standby may lack.
    pub fn missing_writes(&self, failed: &str) -> Option<String> {
        let TableProgress { table, closed_ms } = self.oldest.as_ref()?;
        let name = &self.name;
        Some(match closed_ms {
            Some(ms) => format!(
                "{name} may lack the writes that {failed} accepted after {}Z",
                iso_label(*ms)
            ),
            None => format!(
                "{name} may lack every write that {failed} accepted since {name} left service, because it has \
                 not received table {table} from there since its nodes started"
            ),
        })
    }
}

impl Replication {
    /// The best standby for `failed`, which was last heard at `heard_ms`. `None` unless that is the last serving region.
    #[boxed]
    pub async fn find_standby(
        &self,
        global: &GlobalState,
        failed: &str,
        heard_ms: u64,
    ) -> Option<Standby> {
        let mut fallback = None;
        for (name, record) in global.standbys(failed) {
            let Some(status) = self.confirmed_standing_of(name).await else { continue };
            let oldest = oldest_table(global, &status, name, failed, self.options.clock.now_ms());
            let is_recent =
                |closed_ms: u64| heard_ms.saturating_sub(closed_ms) < STANDBY_LAG_MS_MAX;
            let standby = Standby {
                name: name.clone(),
                is_lost: record.status == RegionStatus::Lost,
                is_current: oldest.as_ref().is_none_or(|it| it.closed_ms.is_some_and(is_recent)),
                oldest,
            };
            if standby.is_safe() {
                return Some(standby);
            }
            fallback.get_or_insert(standby);
        }
        fallback
    }
}

fn oldest_table(
    global: &GlobalState,
    status: &RegionReplicationStatus,
    standby: &str,
    failed: &str,
    now_ms: u64,
) -> Option<TableProgress> {
    let origin = global.regions().get(failed)?.id.number;
    let shared = global.tables_of(standby).filter(|(_, table, replica)| {
        replica.status == ReplicaStatus::Active
            && table.status_in(failed) == Some(ReplicaStatus::Active)
    });
    let progress = shared.map(|(name, table, _)| {
        let received = status.received_of(table.table);
        let closed = ReceivedTimestamps::new(&received).closed(origin, &[], None);
        // A timestamp from the future was made by a wrong clock, and proves nothing.
        let possible = 1..=now_ms.saturating_add(CLOCK_AHEAD_MS_MAX);
        let closed_ms = closed.map(|closed| closed.ms()).filter(|ms| possible.contains(ms));
        TableProgress { table: name.clone(), closed_ms }
    });
    progress.min_by_key(|progress| progress.closed_ms)
}
