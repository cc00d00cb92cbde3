//! Begins the conversion of a table to strong consistency, and its reversal, at the request of this region's clients.
//! The leaders of the region groups take the remaining steps (`replicas.rs`).
//!
//! Tested by `cluster_tests/strong` of `meridian-node`.

use super::conversions::{atomically, command};
use super::lost_quorum::remains;
use crate::context::Replication;
use futures_util::future::join_all;
use meridian_api::backend::{ChangeError, ReplicaChange};
use meridian_base::{NodeId, PartitionId, TableId, boxed};
use meridian_control::global::{Command, GlobalState, Refusal, SettingsCommand, StrongChange};
use meridian_control::planner::Proofs;
use meridian_control::region::RegionState;
use meridian_control::region::{self, TableRecord};
use meridian_control::strong::{Phase, Strong, VOTERS_PER_REGION, Witness};
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_partition::Marks;
use meridian_replica::health::observe::{Scope, request_report};
use meridian_replica::messages::control::ControlResponse;
use meridian_replica::messages::regions::RegionsRequest;
use meridian_replica::messages::regions::{RegionsResponse, StrongStatus};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The number of round trips that are measured to a region. The shortest counts, because the others include queuing.
const SAMPLES: usize = 3;
/// A new replica needs this many times the size of its items, because its snapshot is spooled before it is installed.
const SPACE_FACTOR: u64 = 2;

/// The regions that join tables which become strong.
pub struct OtherRegions {
    pub replicas: Vec<String>,
    pub witness: Option<String>,
}

/// A sealed parent has none, because its children may have inherited an earlier version.
fn effective_ttl_version(marks: &Marks) -> Option<u64> {
    marks.time_to_live.as_ref().filter(|_| marks.seal.is_none()).map(|ttl| ttl.version)
}

/// The value of [`Strong::together`].
fn together(tables: &[Arc<TableRecord>]) -> Vec<TableId> {
    let ids = BTreeSet::from_iter(tables.iter().map(|table| table.id));
    if ids.len() > 1 { Vec::from_iter(ids) } else { Vec::new() }
}

impl Replication {
    /// Begins to convert all of these tables, or none. `offers` has the settings of their new replicas.
    #[boxed]
    pub async fn make_strong(
        &self,
        tables: &[Arc<TableRecord>],
        others: OtherRegions,
        offers: BTreeMap<TableId, Vec<SettingsCommand>>,
    ) -> Result<(), ChangeError> {
        for table in tables {
            if table.global.is_some() {
                return Err(Refusal::TableExists { table: table.id }.into());
            }
            if table.status != TableStatus::Active {
                return Err(region::Refusal::InUse { status: table.status }.into());
            }
        }
        let home = self.node.options.region.clone();
        let mut round_trip_ms = 0;
        for region in others.replicas.iter().chain(&others.witness) {
            if *region == home {
                return Err(Refusal::Strong.into());
            }
            round_trip_ms = round_trip_ms.max(self.round_trip_ms(region).await?);
        }
        for region in &others.replicas {
            for table in tables {
                if let Some(remote) = self.remote_table(region, &table.name).await? {
                    let table = TableId(remote.table);
                    return Err(Refusal::TableExists { table }.into());
                }
            }
        }
        self.check_space(tables, &others).await?;
        let status = ReplicaStatus::Creating;
        let since_ms = self.node.options.clock.now_ms();
        let regions = others.replicas.into_iter().chain([home.clone()]);
        let replicas: BTreeMap<_, _> = regions.map(|region| (region, status)).collect();
        let strong = Strong {
            since_ms,
            home,
            witness: others.witness.map(|region| Witness { region, status }),
            round_trip_ms,
            round_trips_ms: BTreeMap::new(),
            partitions: Vec::new(),
            phase: Phase::Shared,
            round: 0,
            is_converting: true,
            together: together(tables),
        };
        let commands_of = |table: &TableRecord| {
            let change = StrongChange::Record {
                definition: Box::new(table.definition_to_share()),
                replicas: replicas.clone(),
                strong: Box::new(strong.clone()),
            };
            let offered = offers.get(&table.id).into_iter().flatten().cloned();
            let mut commands = Vec::from_iter(offered.map(Command::Settings));
            commands.push(command(table, &strong, change));
            commands
        };
        let tables = Vec::from_iter(tables.iter().map(Arc::as_ref));
        self.make_global(&tables, commands_of).await
    }

    /// Refuses a conversion that would fill the disks of a region. A witness is often small.
    async fn check_space(
        &self,
        tables: &[Arc<TableRecord>],
        others: &OtherRegions,
    ) -> Result<(), ChangeError> {
        let mut witness_bytes = 0;
        let mut replica_bytes = 0;
        for table in tables {
            let size = self.node.table_size(table).await;
            let local = table.definition.local_indexes.iter();
            let local = local.filter_map(|index| size.indexes.get(&index.name));
            witness_bytes += size.table.bytes + local.map(|it| it.bytes).sum::<u64>();
            replica_bytes +=
                size.table.bytes + size.indexes.values().map(|it| it.bytes).sum::<u64>();
        }
        for region in &others.replicas {
            self.check_space_in(region, replica_bytes).await?;
        }
        for region in others.witness.as_slice() {
            self.check_space_in(region, witness_bytes).await?;
        }
        Ok(())
    }

    /// `bytes` is the size of one copy.
    async fn check_space_in(&self, region: &str, bytes: u64) -> Result<(), ChangeError> {
        if bytes == 0 {
            return Ok(());
        }
        let global = self.node.control.global_state();
        let scope = Scope::Some(Vec::new());
        let mut requests = Vec::new();
        for (id, known) in global.nodes_of(region) {
            if known.state.takes_replicas() && self.node.is_alive(id) {
                requests.push(request_report(&self.node, id, &scope));
            }
        }
        let mut spare = Vec::new();
        for report in join_all(requests).await {
            if let Some(ControlResponse::Observed { room_bytes, .. }) = report {
                // A node that does not measure its disk sets no limit.
                spare.push(room_bytes.unwrap_or(u64::MAX));
            }
        }
        if spare.is_empty() {
            return Err(ChangeError::ReplicaUnreachable(region.to_owned()));
        }
        let copies = spare.len().min(VOTERS_PER_REGION) as u64;
        let needed_bytes = bytes.saturating_mul(SPACE_FACTOR * copies);
        let spare_bytes = spare.into_iter().fold(0, u64::saturating_add);
        if spare_bytes < needed_bytes {
            let region = region.to_owned();
            return Err(ChangeError::RegionTooSmall { region, spare_bytes, needed_bytes });
        }
        Ok(())
    }

    /// Makes this region the only one that has these strong tables: all of them, or none.
    #[boxed]
    pub async fn make_regional(&self, tables: &[Arc<TableRecord>]) -> Result<(), ChangeError> {
        let keeper = self.node.options.region.clone();
        let change = StrongChange::Revert { keeper: keeper.clone(), together: together(tables) };
        let mut commands = Vec::new();
        for table in tables {
            let Some((global, strong)) = table.global.as_ref().zip(table.strong()) else {
                return Err(Refusal::ReplicaNotFound.into());
            };
            for region in global.replicas.keys() {
                if *region == keeper {
                    continue;
                }
                let deletion = ReplicaChange::Delete(region.clone());
                let is_protected =
                    self.node.control.global_state().has_deletion_protection(table.id, region);
                match self.check_remote_replica(&table.name, table.id, &deletion).await {
                    Err(ChangeError::ReplicaUnreachable(silent))
                        if is_protected && silent == *region =>
                    {
                        return Err(ChangeError::ReplicaUnreachable(silent));
                    }
                    // The groups need only a majority to shrink.
                    Ok(()) | Err(ChangeError::ReplicaUnreachable(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            commands.push(command(table, strong, change.clone()));
        }
        self.node.change_globally(&atomically(commands)).await?;
        for table in tables {
            self.sync_catalog(table).await?;
        }
        Ok(())
    }

    /// Refuses a change of replicas, or a deletion, until every other region has left a strong table.
    pub fn check_not_strong(&self, name: &str, table: &TableRecord) -> Result<(), ChangeError> {
        let global = self.node.control.global_state();
        let is_recorded = global
            .tables()
            .get(name)
            .is_some_and(|known| known.table == table.id && known.strong.is_some());
        if is_recorded || table.strong().is_some() { Err(Refusal::Strong.into()) } else { Ok(()) }
    }

    /// The strong tables that this region keeps and whose groups have left the other regions.
    pub(super) async fn regional_tables(&self, state: &RegionState) -> BTreeSet<TableId> {
        let mut regional = BTreeSet::new();
        for table in state.tables().values() {
            if table.strong().is_none_or(|strong| strong.phase.keeper() != Some(state.name())) {
                continue;
            }
            let proofs =
                join_all(table.strong_partitions().map(|id| self.is_regional(state, id))).await;
            // The children of an unfinished split may yet inherit members in other regions.
            let is_splitting = table.strong_splits().any(|(_, split)| split.sealed.is_none());
            let mut is_proven = !is_splitting && proofs.into_iter().all(|is_regional| is_regional);
            rt::planted!(StrongEndedWithoutProof, is_proven = true);
            if is_proven {
                regional.insert(table.id);
            }
        }
        regional
    }

    pub(super) async fn is_regional(&self, state: &RegionState, id: PartitionId) -> bool {
        let Some(record) = state.partitions().get(&id) else { return false };
        let request = RegionsRequest::IsRegional { partition: id.0 };
        for voter in record.replicas.voters.iter().filter(|voter| self.node.is_alive(**voter)) {
            if let Ok(RegionsResponse::Done) = self.ask_regions(*voter, &request).await {
                return true;
            }
        }
        false
    }

    pub(crate) async fn is_regional_here(&self, id: PartitionId) -> bool {
        let Some(hosted) = self.node.hosting.partition(id) else { return false };
        let is_local =
            |member: &NodeId| self.node.control.region_state().nodes().contains_key(member);
        let is_regional = || {
            let status = hosted.group.status();
            status.is_membership_applied
                && status.configs.len() == 1
                && status.voters.iter().chain(&status.learners).all(is_local)
        };
        is_regional() && hosted.group.read_barrier().await.is_ok() && is_regional()
    }

    /// The strong tables whose time to live is disabled in the global state but not in this catalog, and whose
    /// partitions have all committed that. A partition that does not span regions yet follows this catalog.
    pub(super) async fn unexpiring_tables(
        &self,
        global: &GlobalState,
        state: &RegionState,
    ) -> Proofs {
        let mut proofs = Proofs::new();
        for record in Vec::from_iter(global.strong_tables().map(|(_, record, _)| record)) {
            let Some(table) = state.table_by_id(record.table) else { continue };
            if record.definition.ttl.is_some() || table.definition.ttl.is_none() {
                continue;
            }
            let replicas = self.status_of_tables(state.name(), table.id..=table.id).await.strong;
            let has_stopped = |id: &PartitionId| {
                table.strong_of(*id).is_none()
                    || replicas
                        .iter()
                        .any(|it| it.partition == id.0 && it.ttl_version >= Some(record.version))
            };
            let mut is_proven = table.partitions.iter().all(has_stopped);
            rt::planted!(ExpiryUnderOldDefinition, is_proven = true);
            if is_proven {
                proofs.insert(table.id, record.version);
            }
        }
        proofs
    }

    pub(crate) fn strong_status(&self, tables: &RangeInclusive<TableId>) -> Vec<StrongStatus> {
        let global = self.node.control.global_state();
        let hosted = self.node.hosting.partitions().into_iter();
        let strong = hosted.filter(|it| it.strong.is_some() && tables.contains(&it.spec.table));
        strong
            .map(|it| StrongStatus {
                table: it.spec.table.0,
                partition: it.spec.partition.0,
                is_leader: it.group.leader_term().is_some(),
                applied: it.group.applied().map_or(0, |index| index.0),
                ttl_version: effective_ttl_version(&it.replica.marks()),
                is_unelectable: !it.group.is_quorum(|voter| remains(&global, voter)),
            })
            .collect()
    }

    /// Fails unless the region is Active and responds.
    pub(super) async fn round_trip_ms(&self, region: &str) -> Result<u64, ChangeError> {
        let global = self.node.control.global_state();
        let status = &global.regions().get(region).ok_or(Refusal::RegionNotFound)?.status;
        if !status.is_active() {
            return Err(Refusal::IllegalMove { from: status.clone() }.into());
        }
        let nodes = global.nodes_of(region).map(|(id, _)| id).filter(|id| self.node.is_alive(*id));
        let nodes: Vec<_> = nodes.collect();
        let mut measured = Vec::new();
        for node in nodes.into_iter().cycle().take(SAMPLES) {
            let began = rt::now();
            if self.node.call_regions(node, &RegionsRequest::Clock).await.is_ok() {
                measured.extend(u64::try_from(began.elapsed().as_millis()));
            }
        }
        measured.into_iter().min().ok_or_else(|| ChangeError::ReplicaUnreachable(region.to_owned()))
    }
}
