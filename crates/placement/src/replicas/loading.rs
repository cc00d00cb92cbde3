//! Loads the replica of a restored partition before its group starts.
//!
//! Each voter builds the same state from the archive, at the same log position. That position counts as purged, so a
//! voter that opens its replica empty has no membership and cannot campaign until a leader sends it a snapshot. The
//! group's first commit therefore proves that a quorum has the items durably.
//!
//! Tested by `cluster_tests/backup/bulk_loads.rs` and by the cluster simulation.

use crate::errors::ReplicaError;
use crate::replicas::assigned::spec_of;
use crate::replicas::local::ReplicaGuard;
use meridian_control::region::{Catalog, PartitionRecord, TableRecord};
use meridian_control::table::TableStatus;
use meridian_partition::LogPosition;
use meridian_raft::machine::Applied;
use meridian_replica::partitions::load_request::LoadRequest;
use meridian_runtime as rt;
use std::sync::Arc;

/// Returns the guard if the replica now has its first state. Otherwise the next reconciliation decides what follows.
pub(super) async fn load(
    moving: ReplicaGuard,
    record: &PartitionRecord,
    table: &TableRecord,
) -> Result<Option<ReplicaGuard>, ReplicaError> {
    let replicas = Arc::clone(&moving.replicas);
    let moving = Arc::new(moving);
    let spec = spec_of(&replicas.node, record, table)?;
    let is_obsolete = |catalog: &Arc<Catalog>| {
        let current = catalog.table_by_id(table.id).zip(catalog.partition(record.id));
        current.is_none_or(|(table, record)| {
            table.status == TableStatus::Deleting || !table.has_loading_voters(record)
        })
    };
    let mut catalogs = replicas.node.control.watch_catalog();
    let guard = Arc::<ReplicaGuard>::clone(&moving);
    let loading = async {
        tokio::select! {
            biased;
            _ = async { catalogs.wait_for(is_obsolete).await.is_ok() } => None,
            load = (replicas.loader)(LoadRequest { spec, guard }) => load,
        }
    };
    let Some(load) = replicas.node.until_stopped(loading).await.flatten() else { return Ok(None) };
    let Applied { at, members } = Applied::initial(&record.replicas.voters);
    let (term, index) = at.unwrap_or_default();
    let finished = rt::blocking(move || load.finish(LogPosition { term, index }, &members));
    finished.await?;
    Ok(Arc::into_inner(moving))
}
