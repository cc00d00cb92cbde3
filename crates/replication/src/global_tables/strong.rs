//! Begins the conversion of a table to strong consistency, and its reversal, at the request of this region's clients.
//! The leaders of the region groups take the remaining steps (`replicas.rs`).
//!
//! Tested by `cluster_tests/strong` of `meridian-node`.

use crate::context::Replication;
use meridian_api::backend::{ChangeError, ReplicaChange};
use meridian_control::feature_level::Feature;
use meridian_control::global::{Command, Refusal, StrongChange};
use meridian_control::region::{self, TableRecord};
use meridian_control::strong::{Phase, Strong, Witness};
use meridian_control::table::{ReplicaStatus, StreamView, TableStatus};
use meridian_raft::rt;
use meridian_replica::messages::regions::RegionsRequest;

/// Round trips that are measured to a region. The shortest counts, because the others include queuing.
const SAMPLES: usize = 3;

impl Replication {
    /// `replicas` and `witness` are the other regions.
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
                let table = meridian_base::TableId(there.table);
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
            partitions: Vec::new(),
            phase: Phase::Shared,
        };
        let change = StrongChange::Record {
            definition,
            replicas: regions.map(|region| (region, status)).collect(),
            strong: Box::new(strong),
        };
        let command = Command::Strong { name: name.to_owned(), table: table.id, since_ms, change };
        self.change_globally(&command).await?;
        self.note_global(name).await
    }

    /// Makes this region the only one that has a strong table.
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
        let (since_ms, change) = (strong.since_ms, StrongChange::Advance(Phase::Ending { keeper }));
        let command = Command::Strong { name: name.to_owned(), table: table.id, since_ms, change };
        self.change_globally(&command).await?;
        self.note_global(name).await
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

    /// Fails unless the region is Active and responds.
    async fn round_trip_ms(&self, region: &str) -> Result<u64, ChangeError> {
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
