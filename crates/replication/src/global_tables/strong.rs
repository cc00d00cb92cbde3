//! Begins the conversion of a table to strong consistency, and its reversal, at the request of this region's clients.
//! The leaders of the region groups take the remaining steps (`replicas.rs`).
//!
//! Tested by `cluster_tests/strong` of `meridian-node`.

use crate::context::Replication;
use futures_util::future::join_all;
use meridian_api::backend::{ChangeError, ReplicaChange};
use meridian_base::{NodeId, PartitionId, TableId, boxed};
use meridian_control::feature_level::Feature;
use meridian_control::global::{Command, Refusal, StrongChange};
use meridian_control::region::RegionState;
use meridian_control::region::{self, TableRecord};
use meridian_control::strong::{Phase, Strong, Witness};
use meridian_control::table::{ReplicaStatus, StreamView, TableStatus};
use meridian_replica::messages::regions::RegionsRequest;
use meridian_replica::messages::regions::{RegionsAnswer, StrongStatus};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// Round trips that are measured to a region. The shortest counts, because the others include queuing.
const SAMPLES: usize = 3;

impl Replication {
    /// `replicas` and `witness` are the other regions.
    #[boxed]
    pub async fn make_strong(
        &self,
        name: &str,
        replicas: Vec<String>,
        witness: Option<String>,
    ) -> Result<(), ChangeError> {
        if !self.feature_level().allows(Feature::StrongTables) {
            return Err(Refusal::NotFinalized.into());
        }
        let table = self.record(name)?;
        if table.global.is_some() {
            return Err(Refusal::TableExists { table: table.id }.into());
        }
        if table.status != TableStatus::Active {
            return Err(region::Refusal::InUse { status: table.status }.into());
        }
        let home = self.options.region.clone();
        let mut round_trip_ms = 0;
        for region in replicas.iter().chain(&witness) {
            if *region == home {
                return Err(Refusal::Strong.into());
            }
            round_trip_ms = round_trip_ms.max(self.round_trip_ms(region).await?);
        }
        for region in &replicas {
            if let Some(there) = self.table_there(region, name).await? {
                let table = TableId(there.table);
                return Err(Refusal::TableExists { table }.into());
            }
        }
        let (status, since_ms) = (ReplicaStatus::Creating, self.options.clock.now_ms());
        let mut definition = Box::new(table.definition.clone());
        definition.stream.get_or_insert(StreamView::NewAndOldImages);
        let regions = replicas.into_iter().chain([home.clone()]);
        let strong = Strong {
            since_ms,
            home,
            witness: witness.map(|region| Witness { region, status }),
            round_trip_ms,
            round_trips_ms: BTreeMap::new(),
            partitions: Vec::new(),
            phase: Phase::Shared,
            round: 0,
            is_converting: self.feature_level().allows(Feature::ConversionChanges),
        };
        let change = StrongChange::Record {
            definition,
            replicas: regions.map(|region| (region, status)).collect(),
            strong: Box::new(strong),
        };
        let command = Command::Strong { name: name.to_owned(), table: table.id, since_ms, change };
        self.share(&table, vec![command]).await
    }

    /// Makes this region the only one that has a strong table.
    #[boxed]
    pub async fn make_regional(&self, name: &str) -> Result<(), ChangeError> {
        let table = self.record(name)?;
        let Some((global, strong)) = table.global.as_ref().zip(table.strong()) else {
            return Err(Refusal::ReplicaNotFound.into());
        };
        let keeper = self.options.region.clone();
        for region in global.replicas.keys().filter(|region| **region != keeper) {
            match self.check_there(name, table.id, &ReplicaChange::Delete(region.clone())).await {
                // The groups need only a majority to shrink.
                Ok(()) | Err(ChangeError::SilentThere(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.advance(&table, strong, Phase::Ending { keeper }).await?;
        self.note_global(&table).await
    }

    /// Whether so many voters of a strong table's partition were removed that it can never commit again.
    pub fn has_lost_quorum(&self, table: &TableRecord) -> bool {
        let (global, Some(strong)) = (self.control.global_state(), table.strong()) else {
            return false;
        };
        let remains = |voter| global.nodes().get(&voter).is_none_or(|it| !it.state.is_removed());
        let (catalog, is_home_removed) =
            (self.catalog(), global.nodes_of(&strong.home).next().is_none());
        catalog.partitions_of(table.id).any(|record| {
            let hosted = self
                .hosting
                .partition(record.id)
                .filter(|_| record.replicas.voters.contains(&self.id()));
            hosted.map_or(is_home_removed && record.replicas.voters.is_empty(), |it| {
                it.group.is_quorum(|_| true) && !it.group.is_quorum(remains)
            })
        })
    }

    /// Deletes such a table in all its regions.
    pub async fn abandon(&self, table: &TableRecord) -> Result<(), ChangeError> {
        if table.definition.deletion_protection {
            return Err(region::Refusal::DeletionProtected.into());
        }
        self.advance(table, table.strong().ok_or(Refusal::Strong)?, Phase::Abandoned).await
    }

    async fn advance(
        &self,
        table: &TableRecord,
        strong: &Strong,
        phase: Phase,
    ) -> Result<(), ChangeError> {
        let (name, since_ms, change) =
            (table.name.clone(), strong.since_ms, StrongChange::Advance(phase));
        self.change_globally(&Command::Strong { name, table: table.id, since_ms, change }).await
    }

    /// Refuses a change of replicas, or a deletion, until every other region has left a strong table.
    pub fn check_not_strong(&self, name: &str, table: &TableRecord) -> Result<(), ChangeError> {
        let global = self.control.global_state();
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
            let strong = table.partitions.iter().filter(|id| id.is_cluster_wide());
            let proofs = join_all(strong.map(|id| self.is_regional(state, *id))).await;
            if proofs.into_iter().all(|is_proved| is_proved)
                || rt::is_planted(rt::Planted::StrongEndedWithoutProof)
            {
                regional.insert(table.id);
            }
        }
        regional
    }

    pub(super) async fn is_regional(&self, state: &RegionState, id: PartitionId) -> bool {
        let Some(record) = state.partitions().get(&id) else { return false };
        let request = RegionsRequest::IsRegional { partition: id.0 };
        for voter in record.replicas.voters.iter().filter(|voter| self.answers(**voter)) {
            if self.ask_regions(*voter, &request).await == Ok(RegionsAnswer::Done) {
                return true;
            }
        }
        false
    }

    pub(crate) async fn is_regional_here(&self, id: PartitionId) -> bool {
        let Some(hosted) = self.hosting.partition(id) else { return false };
        let is_local = |member: &NodeId| self.control.region_state().nodes().contains_key(member);
        let is_regional = || {
            let status = hosted.group.status();
            status.members_settled
                && status.configs.len() == 1
                && status.voters.iter().chain(&status.learners).all(is_local)
        };
        is_regional() && hosted.group.read_barrier().await.is_ok() && is_regional()
    }

    pub(crate) fn strong_status(&self, tables: &RangeInclusive<TableId>) -> Vec<StrongStatus> {
        let hosted = self.hosting.partitions().into_iter();
        let strong = hosted.filter(|it| it.strong.is_some() && tables.contains(&it.spec.table));
        strong
            .map(|it| StrongStatus {
                table: it.spec.table.0,
                partition: it.spec.partition.0,
                is_leader: it.group.leading().is_some(),
                applied: it.group.applied().map_or(0, |index| index.0),
            })
            .collect()
    }

    /// Fails unless the region is Active and responds.
    pub(super) async fn round_trip_ms(&self, region: &str) -> Result<u64, ChangeError> {
        let global = self.control.global_state();
        let status = &global.regions().get(region).ok_or(Refusal::RegionNotFound)?.status;
        if !status.is_active() {
            return Err(Refusal::IllegalMove { from: status.clone() }.into());
        }
        let nodes = global.nodes_of(region).map(|(id, _)| id).filter(|id| self.answers(*id));
        let nodes: Vec<_> = nodes.collect();
        let mut measured = Vec::new();
        for node in nodes.into_iter().cycle().take(SAMPLES) {
            let began = rt::now();
            if self.call_regions(node, &RegionsRequest::Clock).await.is_ok() {
                measured.extend(u64::try_from(began.elapsed().as_millis()));
            }
        }
        measured.into_iter().min().ok_or_else(|| ChangeError::SilentThere(region.to_owned()))
    }
}
