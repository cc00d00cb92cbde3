//! Finds the standby that replaces the last serving region, and determines which writes of that region it may lack.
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
use meridian_control::global::failover::{StandbyCondition, choose_standby, is_current};
use meridian_control::global::{GlobalState, RegionStatus};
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
        StandbyCondition { is_current: self.is_current, is_lost: self.is_lost }.is_safe()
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
    /// The best standby for `failed`, which last responded at `heard_ms`. `None` unless `failed` is the last serving
    /// region.
    #[boxed]
    pub async fn find_standby(
        &self,
        global: &GlobalState,
        failed: &str,
        heard_ms: u64,
    ) -> Option<Standby> {
        let mut responding = Vec::new();
        for (name, record) in global.standbys(failed) {
            let Some(status) = self.confirmed_status_of_region(name).await else { continue };
            let oldest =
                oldest_table(global, &status, name, failed, self.node.options.clock.now_ms());
            let lag_ms =
                |table: &TableProgress| table.closed_ms.map(|ms| heard_ms.saturating_sub(ms));
            let standby = Standby {
                name: name.clone(),
                is_lost: record.status == RegionStatus::Lost,
                is_current: oldest.as_ref().is_none_or(|it| is_current(lag_ms(it))),
                oldest,
            };
            let is_safe = standby.is_safe();
            responding.push(standby);
            // No later standby would be chosen, so the remaining regions are not queried.
            if is_safe {
                break;
            }
        }
        choose_standby(responding, Standby::is_safe)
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
        let closed = ReceivedTimestamps::new(&received).closed_timestamp(origin, &[], None);
        // A timestamp in the future comes from a wrong clock, and proves nothing.
        let possible = 1..=now_ms.saturating_add(CLOCK_AHEAD_MS_MAX);
        let closed_ms = closed.map(|closed| closed.ms()).filter(|ms| possible.contains(ms));
        TableProgress { table: name.clone(), closed_ms }
    });
    progress.min_by_key(|progress| progress.closed_ms)
}
