//! Lets a backfilled replica take over the requests that it has forwarded, with the proof of a handover.
//!
//! The global group makes the replica Active in a new epoch of its table. The other regions then refuse the requests
//! that it forwards, and its nodes hold their requests. The region shows the replica as Active only after the proof,
//! and the held requests then proceed.
//!
//! # Invariants
//!
//! - The other regions' own clients are not held.
//! - A source that has failed delays the takeover by at most [`TIMEOUT`]. Its last writes may then be overwritten, as in a
//!   failover.
//! - Parked changes of a source that responds postpone the takeover for as long as they are parked.
//!
//! Tested by `cluster_tests/regions/backfills.rs` of `meridian-node`, and by the simulation's `takeover`.

use crate::context::Replication;
use crate::errors::ProofError;
use crate::failover::handover::outcome_counter;
use crate::failover::handover_proof::Proof;
use futures_util::future::join_all;
use meridian_base::TableId;
use meridian_control::global::GlobalState;
use meridian_control::region::{RegionState, TableRecord};
use meridian_control::table::{GlobalSnapshot, ReplicaStatus};
use meridian_replica::messages::regions::RegionsRequest;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a source that responds may fail to provide its part of the proof.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of one attempt. Between attempts, the proof abandons a source that has stopped responding.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Whether recording `next` in the catalog would make an incomplete replica serve.
pub(crate) fn is_takeover(state: &RegionState, table: TableId, next: &GlobalSnapshot) -> bool {
    state.table_by_id(table).is_some_and(|table| state.is_incomplete(table))
        && next.replicas.get(state.name()) == Some(&ReplicaStatus::Active)
}

/// The tables for which this region has parked changes.
pub(crate) async fn postponed_tables(replication: &Replication) -> BTreeSet<TableId> {
    let mut parked = replication.parked_changes().await;
    parked.retain(|it| it.target == replication.regions.own_name() && !it.involves_lost_region);
    parked.into_iter().map(|it| it.table).collect()
}

/// Returns true once this region has every write that it has forwarded to these tables, or their sources have failed.
/// Returns false if some of those writes are parked.
pub(crate) async fn prove(
    replication: &Replication,
    global: &GlobalState,
    tables: &[&TableRecord],
) -> bool {
    rt::planted!(TakeoverWithoutProof, return true);
    let own = replication.regions.own_name();
    let mut by_source: BTreeMap<String, BTreeMap<u64, u64>> = BTreeMap::new();
    for local in tables {
        let Some(table) = global.table_by_id(local.id) else { continue };
        // The catalog names the regions to which requests can have gone. Another new replica may be waiting for this one.
        let was_source = |region: &String| {
            matches!(
                local.replica_status(region),
                Some(ReplicaStatus::Active | ReplicaStatus::Deleting)
            )
        };
        for source in global.move_sources(table, own).into_iter().filter(was_source) {
            by_source.entry(source).or_default().insert(local.id.0, table.write_region.epoch);
        }
    }
    let proofs =
        by_source.into_iter().map(|(source, epochs)| await_delivery(replication, source, epochs));
    let mut failures: Vec<_> =
        join_all(proofs.collect::<Vec<_>>()).await.into_iter().filter_map(Result::err).collect();
    let ids = tables.iter().map(|table| table.id).collect();
    let merged = async {
        Proof::new(replication, global, own, ATTEMPT_TIMEOUT)?.for_tables(&ids).prove_merged().await
    };
    failures.extend(merged.await.err());
    let names: Vec<_> = tables.iter().map(|table| table.name.as_str()).collect();
    if failures.is_empty() {
        outcome_counter("proven").increment(1);
        tracing::info!(tables = ?names, "backfilled replicas take over their requests");
    } else if !postponed_tables(replication).await.is_disjoint(&ids) {
        return false;
    } else {
        outcome_counter("unproven").increment(1);
        let failures = Vec::from_iter(failures.iter().map(ProofError::to_string));
        tracing::warn!(event = "takeover_unproven", tables = ?names, reason = failures.join("; "),
            "backfilled replicas take over without a proof; the last forwarded writes may be overwritten");
    }
    true
}

async fn await_delivery(
    replication: &Replication,
    source: String,
    mut epochs: BTreeMap<u64, u64>,
) -> Result<(), ProofError> {
    let own = replication.regions.own_name();
    let deadline = rt::now() + TIMEOUT;
    loop {
        let global = replication.node.control.global_state();
        // The source may have been drained or marked Lost meanwhile.
        epochs.retain(|id, _| {
            let table = global.table_by_id(TableId(*id));
            table.is_some_and(|table| global.move_sources(table, own).contains(&source))
        });
        let ids: BTreeSet<_> = epochs.keys().copied().map(TableId).collect();
        let request =
            RegionsRequest::FenceEpochs { epochs: epochs.clone(), target: own.to_owned() };
        let proof = Proof::new(replication, &global, own, ATTEMPT_TIMEOUT)?.for_tables(&ids);
        match proof.prove_delivered_from(&source, &request).await {
            Err(_) if replication.node.is_region_alive(&source) && rt::now() < deadline => {}
            outcome => return outcome,
        }
    }
}
