//! Tables that the serving region lacks. Routers send their requests to another region, the table's *home*, so a planned
//! move of the traffic can move them between two regions other than the one that leaves or returns.
//!
//! # Invariants
//!
//! - A proven handover covers these tables too.
//! - An evacuation has no fence for them, and reports each that it moves.
//!
//! Tested by `cluster_tests/regions/homes.rs` of `meridian-node`.

use crate::context::Replication;
use crate::errors::ProofError;
use crate::failover::handover_proof::Proof;
use crate::regions::record;
use futures_util::future::try_join_all;
use meridian_base::TableId;
use meridian_control::global::{GlobalState, GlobalTable, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_replica::messages::regions::RegionsRequest;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

impl Replication {
    /// The regions that could serve a table for the routers that use `region`, in the order of `routing::homes`. Empty if
    /// `region` has the table, or if the table's writes do not depend on a router's region.
    fn homes<'g>(
        &self,
        global: &'g GlobalState,
        table: &GlobalTable,
        region: &str,
    ) -> Vec<&'g str> {
        let has_table = |name: &str| table.status_in(name) == Some(ReplicaStatus::Active);
        let is_witness = global.regions().get(region).is_some_and(|it| it.is_witness);
        if is_witness
            || has_table(region)
            || table.strong.is_some()
            || table.write_region.region.is_some()
        {
            return Vec::new();
        }
        let mut ranked = BTreeSet::new();
        for (name, known) in global.regions() {
            let was_evacuated_here = known.status == RegionStatus::Evacuated
                && known.handover.evacuated_to.as_deref() == Some(region);
            let serves = known.takes_traffic() || was_evacuated_here;
            if serves && has_table(name) && self.node.is_region_alive(name) {
                ranked.insert((!was_evacuated_here, known.id.number, name.as_str()));
            }
        }
        ranked.into_iter().map(|(_, _, name)| name).collect()
    }

    /// A warning about the tables whose requests an evacuation moves from their home to its target.
    pub(super) fn moved_homes_warning(&self, region: &str, target: &str) -> Option<String> {
        let global = self.node.control.global_state();
        let mut moved = Vec::new();
        for (name, table) in global.tables().iter() {
            if self.homes(&global, table, region).iter().skip(1).any(|home| *home == target) {
                moved.push(name.as_str());
            }
        }
        (!moved.is_empty()).then(|| {
            format!(
                "the routers of {region} were using a third region for tables that {region} lacks, and move them to \
                 {target} as in a failover, so their latest updates may be lost: {}. A write region prevents that",
                moved.join(", ")
            )
        })
    }

    /// Proves that the home of each table that `region` lacks has the writes of the table's other regions, which the
    /// returning routers may have been using.
    pub(super) async fn prove_homes(
        &self,
        region: &str,
        request: &RegionsRequest,
        timeout: Duration,
    ) -> Result<(), ProofError> {
        let global = self.node.control.global_state();
        let known = record(&global, region).map_err(ProofError::UnknownRegion)?;
        if matches!(known.status, RegionStatus::Draining { .. }) {
            // The routers have not left the region.
            return Ok(());
        }
        let mut moves: BTreeMap<(&str, &str), BTreeSet<TableId>> = BTreeMap::new();
        for table in global.tables().values() {
            let homes = self.homes(&global, table, region);
            let [home, sources @ ..] = homes.as_slice() else { continue };
            for source in sources {
                moves.entry((*home, *source)).or_default().insert(table.table);
            }
        }
        let mut proofs = Vec::new();
        for ((home, source), tables) in moves {
            let proof = Proof::new(self, &global, home, timeout)?;
            proofs.push((proof.for_tables(&tables).without_relays(), source));
        }
        let mut delivered = Vec::new();
        for (proof, source) in &proofs {
            delivered.push(proof.prove_delivered_from(source, request));
        }
        try_join_all(delivered).await.map(drop)
    }
}
