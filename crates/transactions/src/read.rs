//! Read-only transactions, which return a consistent snapshot of items without writing anything.
//!
//! Every item is read twice. If no item changed between its two reads and none was held by a
//! transaction, then all items had those values at the moment between the two rounds.
//!
//! # Invariants
//!
//! - All first reads complete before any second read starts.
//!
//! Tested by `cluster_tests/tables/transact.rs` of `meridian-node`.

use super::Failure;
use crate::Coordinator;
use futures_util::future::join_all;
use meridian_api::backend::BackendError;
use meridian_api::transactions::transact::{CancelReason, TransactGetOutcome};
use meridian_base::TableId;
use meridian_base::boxed;
use meridian_control::region::TableRecord;
use meridian_model::Key;
use meridian_partition::read::Stamped;
use meridian_partition::transact::Place;
use meridian_replica::messages::items::{ItemAnswer, ItemRequest};
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often both rounds are made at most.
const ATTEMPTS_MAX: u32 = 8;
/// Before the next attempt; grows with each.
const BACKOFF: Duration = Duration::from_millis(5);

/// The keys on one partition, with their numbers in the request.
type Parts = BTreeMap<Place, Vec<(usize, Key)>>;

impl Coordinator {
    /// Reads items as they were at one moment.
    #[boxed]
    pub async fn read_together(
        &self,
        tables: &[Arc<TableRecord>],
        reads: Vec<(TableId, Key)>,
    ) -> Result<TransactGetOutcome, BackendError> {
        // Stamps of different partitions are not comparable, so both rounds are repeated after a split.
        self.across_moves(tables, || self.read_in_rounds(&reads)).await
    }

    async fn read_in_rounds(
        &self,
        reads: &[(TableId, Key)],
    ) -> Result<TransactGetOutcome, Failure> {
        let count = reads.len();
        let mut parts = Parts::new();
        for (number, (table, key)) in reads.iter().enumerate() {
            let encoded = key.encode().into_bytes();
            let place = self.place_of(*table, &encoded).ok_or(BackendError::ResourceNotFound)?;
            parts.entry(place).or_default().push((number, key.clone()));
        }
        let mut conflicts = Vec::new();
        for attempt in 1..=ATTEMPTS_MAX {
            let first = self.round(&parts, count).await?;
            // One partition is read in one view.
            let second = match parts.len() {
                1 => first.clone(),
                _ => self.round(&parts, count).await?,
            };
            conflicts = changed(&first, &second);
            if conflicts.iter().all(Option::is_none) {
                let items = second.into_iter().map(|one| one.found).collect();
                return Ok(TransactGetOutcome::Items(items));
            }
            rt::sleep(BACKOFF * attempt).await;
        }
        Ok(TransactGetOutcome::Cancelled(conflicts))
    }

    async fn round(&self, parts: &Parts, count: usize) -> Result<Vec<Stamped>, Failure> {
        let asked = parts.iter().map(|(place, keys)| async move {
            let wanted = keys.iter().map(|(_, key)| key.clone()).collect();
            let request = ItemRequest::Stamped(wanted);
            let answer = self.items.at_partition(place.table, place.partition, &request).await;
            (keys, answer)
        });
        let mut found: Vec<Option<Stamped>> = vec![None; count];
        for (keys, answer) in join_all(asked).await {
            let ItemAnswer::Stamped(list) = answer? else {
                return Err(BackendError::Internal.into());
            };
            for ((number, _), stamped) in keys.iter().zip(list) {
                found[*number] = Some(stamped);
            }
        }
        found.into_iter().map(|one| one.ok_or(BackendError::Internal.into())).collect()
    }
}

/// Which items were held, or changed between two rounds.
fn changed(first: &[Stamped], second: &[Stamped]) -> Vec<Option<CancelReason>> {
    let of = |(one, two): (&Stamped, &Stamped)| {
        let is_in_conflict = one.held || two.held || one.stamp != two.stamp;
        is_in_conflict.then_some(CancelReason::Conflict)
    };
    first.iter().zip(second).map(of).collect()
}
