//! Finds the standby that replaces the last serving region, and determines which writes of that region it may lack.
//!
//! The failed region's log positions are unknown, so the evidence is the closed timestamps that the standby has received.
//!
//! # Invariants
//!
//! - A standby that cannot show such a timestamp for every table that it shares is not current. Its nodes forget the
//!   timestamps when they stop, so that includes a region which was shut down until after the failure.
//! - A failback applies the same rule to each table that no region serves, even if other tables are still served.
//!
//! Tested by `cluster_tests/regions/last_region.rs` of `meridian-node`.

use crate::context::Replication;
use crate::failover::handover_proof::Proof;
use crate::failover::stranded::is_unserved;
use crate::regions::record;
use crate::replication_status::RegionReplicationStatus;
use meridian_admin::backend::AdminError;
use meridian_base::limits::CLOCK_AHEAD_MS_MAX;
use meridian_base::{TableId, boxed};
use meridian_control::global::failover::{StandbyCondition, choose_standby, is_current};
use meridian_control::global::{GlobalState, GlobalTable, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_control::time::iso_label;
use meridian_geo::ReceivedTimestamps;
use meridian_replica::messages::regions::RegionsRequest;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a failback waits for the writes of a Lost region that responds.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A region that is out of service, responds, and has a quorum.
#[derive(Debug)]
pub struct Standby {
    pub name: String,
    pub is_lost: bool,
    /// Whether it was receiving the failed region's changes until that failed, and has those of earlier evacuations.
    pub is_current: bool,
    /// The table that is furthest behind. `None` if the regions share no asynchronously replicated table.
    oldest: Option<TableProgress>,
    /// A silent region that was evacuated while the standby was out of service, and whose writes it may lack.
    missed: Option<String>,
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

    /// A sentence about the writes that the standby may lack.
    pub fn missing_writes(&self, failed: &str) -> Option<String> {
        let name = &self.name;
        let missed = self.missed.as_ref().map(|other| {
            format!("{name} may lack writes of the evacuated region {other} until the nodes of {other} are started")
        });
        let parts = Vec::from_iter(missed.into_iter().chain(self.writes_missing_since(failed)));
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    fn writes_missing_since(&self, failed: &str) -> Option<String> {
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
            let now_ms = self.node.options.clock.now_ms();
            let oldest = oldest_table(global, &status, name, failed, now_ms, |_| true);
            let lag_ms =
                |table: &TableProgress| table.closed_ms.map(|ms| heard_ms.saturating_sub(ms));
            let missed = self.missed_evacuation(global, &status, name);
            let standby = Standby {
                name: name.clone(),
                is_lost: record.status == RegionStatus::Lost,
                is_current: missed.is_none()
                    && oldest.as_ref().is_none_or(|it| is_current(lag_ms(it))),
                oldest,
                missed,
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

    /// A silent Evacuated region whose last writes the standby cannot show. The proof of that evacuation did not cover
    /// the standby, and no region relays those writes.
    fn missed_evacuation(
        &self,
        global: &GlobalState,
        status: &RegionReplicationStatus,
        standby: &str,
    ) -> Option<String> {
        let now_ms = self.node.options.clock.now_ms();
        for name in &global.regions().get(standby)?.handover.missed_evacuations {
            let Some(known) = global.regions().get(name) else { continue };
            if known.status != RegionStatus::Evacuated || self.node.is_region_alive(name) {
                continue;
            }
            let Some(oldest) = oldest_table(global, status, standby, name, now_ms, |_| true) else {
                continue;
            };
            if !is_current(oldest.closed_ms.map(|ms| known.since_ms.saturating_sub(ms))) {
                return Some(name.clone());
            }
        }
        None
    }

    /// When a silent region last responded. If this node has had no contact with the region since it started, the region
    /// may have served until now.
    pub fn last_heard_ms(&self, global: &GlobalState, region: &str) -> u64 {
        let silences =
            global.nodes_of(region).filter_map(|(id, _)| self.node.peers.link(id).silent);
        let silent = silences.min().unwrap_or_default();
        let silent_ms = u64::try_from(silent.as_millis()).unwrap_or(u64::MAX);
        let heard_ms = self.node.options.clock.now_ms().saturating_sub(silent_ms);
        heard_ms.max(global.last_heard_ms(region).unwrap_or(0))
    }

    /// Refuses the failback of a region that would serve a table without the writes of a region which served it after
    /// `absent_since_ms` and is now Lost. With `force`, it returns a warning for each such region instead.
    pub(super) async fn check_unserved_tables(
        &self,
        region: &str,
        absent_since_ms: u64,
        force: bool,
    ) -> Result<Vec<String>, AdminError> {
        let global = self.node.control.global_state();
        let mut warnings = Vec::new();
        if record(&global, region)?.status.is_active() {
            return Ok(warnings);
        }
        let mut unserved = BTreeSet::new();
        for (_, table, _) in global.tables_of(region) {
            if is_unserved(&global, table, region) {
                unserved.insert(table.table);
            }
        }
        for (lost, known) in global.regions() {
            let served_later = lost != region
                && known.status == RegionStatus::Lost
                && known.since_ms >= absent_since_ms;
            if !served_later || unserved.is_empty() {
                continue;
            }
            let Some(missing) = self.writes_missing_from(&global, region, lost, &unserved).await
            else {
                continue;
            };
            if !force {
                return Err(AdminError::Refused(format!(
                    "the traffic was not moved, because {missing}. No region in service has those writes. Repeat \
                     the command while the nodes of {lost} run, or add --force to serve without the writes. New \
                     writes to the same items then overwrite them permanently"
                )));
            }
            warnings.push(missing);
        }
        Ok(warnings)
    }

    /// Describes the writes of `lost` to some tables that `region` may lack. If `lost` responds, it first waits for them.
    async fn writes_missing_from(
        &self,
        global: &GlobalState,
        region: &str,
        lost: &str,
        tables: &BTreeSet<TableId>,
    ) -> Option<String> {
        if self.node.is_region_alive(lost) {
            let proof = Proof::new(self, global, region, DELIVERY_TIMEOUT).ok()?;
            let proof = proof.for_tables(tables).without_relays();
            let request = RegionsRequest::ReplicationStatus;
            let error = proof.prove_delivered_from(lost, &request).await.err()?;
            return Some(format!("{region} has not caught up with {lost}: {error}"));
        }
        let status = self.status_of_region(region).await;
        let now_ms = self.node.options.clock.now_ms();
        let is_included = |table: &GlobalTable| tables.contains(&table.table);
        let TableProgress { table, closed_ms } =
            oldest_table(global, &status, region, lost, now_ms, is_included)?;
        let heard_ms = self.last_heard_ms(global, lost).min(global.regions().get(lost)?.since_ms);
        if is_current(closed_ms.map(|ms| heard_ms.saturating_sub(ms))) {
            return None;
        }
        let since = match closed_ms {
            Some(ms) => format!("after {}Z", iso_label(ms)),
            None => format!("since {region} left service"),
        };
        Some(format!("{region} may lack the writes to table {table} that {lost} accepted {since}"))
    }
}

fn oldest_table(
    global: &GlobalState,
    status: &RegionReplicationStatus,
    standby: &str,
    failed: &str,
    now_ms: u64,
    is_included: impl Fn(&GlobalTable) -> bool,
) -> Option<TableProgress> {
    let origin = global.regions().get(failed)?.id.number;
    let shared = global.tables_of(standby).filter(|(_, table, replica)| {
        replica.status == ReplicaStatus::Active
            && table.status_in(failed) == Some(ReplicaStatus::Active)
            && is_included(table)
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
