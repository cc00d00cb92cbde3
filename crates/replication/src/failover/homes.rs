//! Tables that the serving region lacks. Routers send their requests to another region, the table's *home*, so a planned
//! move of the traffic can move them between two regions other than the one that leaves or returns.
//!
//! # Invariants
//!
//! - A proven handover covers these tables too, including those that an evacuated region has kept.
//! - An evacuation has no fence for them, so it moves one only by force, and then reports that.
//!
//! Tested by `cluster_tests/regions/homes.rs` of `meridian-node`.

use crate::context::Replication;
use crate::errors::ProofError;
use crate::failover::handover_proof::Proof;
use crate::regions::record;
use futures_util::future::try_join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::tool_tables::is_application_table;
use meridian_base::TableId;
use meridian_control::global::failover::{self, Holder};
use meridian_control::global::{GlobalState, GlobalTable, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_replica::messages::regions::RegionsRequest;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

impl Replication {
    /// The regions among which the routers that use `region` choose for a table. Empty if the table's writes do not depend
    /// on a router's region.
    fn holders<'g>(
        &self,
        global: &'g GlobalState,
        table: &GlobalTable,
        region: &str,
    ) -> Vec<Holder<'g>> {
        let has_table = |name: &str| table.status_in(name) == Some(ReplicaStatus::Active);
        let is_witness = global.regions().get(region).is_some_and(|it| it.is_witness);
        if is_witness || table.strong.is_some() || table.write_region.region.is_some() {
            return Vec::new();
        }
        failover::holders(&global.region_summaries(), has_table, |it| self.node.is_region_alive(it))
    }

    /// Names the application tables whose requests an evacuation moves without a proof, if there are any.
    pub(super) fn describe_unproven_moves(&self, region: &str, target: &str) -> Option<String> {
        let global = self.node.control.global_state();
        let serving = global.regions().iter().filter(|(_, known)| known.takes_traffic());
        let serving = Vec::from_iter(serving.map(|(name, _)| name.as_str()));
        let mut moved = Vec::new();
        for (name, table) in global.tables().iter() {
            let holders = self.holders(&global, table, region);
            if is_application_table(name)
                && failover::is_unproven_move(&holders, &serving, region, target)
            {
                moved.push(name.as_str());
            }
        }
        (!moved.is_empty()).then(|| {
            format!(
                "with the move from {region} to {target}, routers change the region that they use for these tables as \
                 in a failover, so their latest updates may be lost: {}",
                moved.join(", ")
            )
        })
    }

    /// Refuses an evacuation that would move a table without a proof.
    pub(super) fn check_homes_stay(&self, region: &str, target: &str) -> Result<(), AdminError> {
        let Some(moves) = self.describe_unproven_moves(region, target) else { return Ok(()) };
        Err(AdminError::Refused(format!(
            "{region} cannot be evacuated: {moves}. Give each a write region with `meridian admin table move TABLE \
             --to REGION`, choose another target with --to, or add --force to accept that loss"
        )))
    }

    /// Proves that the home of each table that `region` lacks has the writes of the table's other regions, which the
    /// returning routers may have been using.
    ///
    /// A region that has kept a table since its evacuation serves the routers of its target. A handover can move those
    /// routers or change that target, so every other region of the table must have the writes of such a region.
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
            let holders = self.holders(&global, table, region);
            let has_table = table.status_in(region) == Some(ReplicaStatus::Active);
            for keeper in holders.iter().filter(|it| it.evacuated_to.is_some()) {
                let regions = holders.iter().map(|it| it.name).chain(has_table.then_some(region));
                for home in regions.filter(|it| *it != keeper.name) {
                    moves.entry((home, keeper.name)).or_default().insert(table.table);
                }
            }
            if has_table {
                continue;
            }
            let homes = failover::homes(&holders, region);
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
