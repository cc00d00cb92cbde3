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

use super::{Failure, participant_for_key};
use crate::Coordinator;
use futures_util::future::join_all;
use meridian_api::backend::BackendError;
use meridian_api::transactions::transact::{CancelReason, TransactGetOutcome};
use meridian_base::TableId;
use meridian_base::boxed;
use meridian_control::region::TableRecord;
use meridian_model::Key;
use meridian_partition::read::StampedItem;
use meridian_partition::transact::Participant;
use meridian_replica::messages::items::{ItemRequest, ItemResponse};
use meridian_routing::fencing::Tokens;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of attempts, each of which has both rounds.
const ATTEMPTS_MAX: u32 = 8;
/// The delay before the next attempt, which is multiplied by the number of attempts.
const BACKOFF: Duration = Duration::from_millis(5);

/// The keys by partition, each with its index in the request.
type Parts = BTreeMap<Participant, Vec<(usize, Key)>>;

impl Coordinator {
    /// Reads a consistent snapshot of items.
    #[boxed]
    pub async fn read_snapshot(
        &self,
        tables: &[Arc<TableRecord>],
        reads: Vec<(TableId, Key)>,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactGetOutcome, BackendError> {
        // Stamps of different partitions are not comparable, so both rounds are repeated after a split.
        self.retry_while_rerouted(tables, fencing_tokens, |_| {
            self.read_in_rounds(&reads, fencing_tokens)
        })
        .await
    }

    async fn read_in_rounds(
        &self,
        reads: &[(TableId, Key)],
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactGetOutcome, Failure> {
        let count = reads.len();
        let mut parts = Parts::new();
        for (index, (table, key)) in reads.iter().enumerate() {
            let encoded = key.encode().into_bytes();
            let participant = participant_for_key(&self.node, *table, &encoded)
                .ok_or(BackendError::ResourceNotFound)?;
            parts.entry(participant).or_default().push((index, key.clone()));
        }
        let mut conflicts = Vec::new();
        for attempt in 1..=ATTEMPTS_MAX {
            let first = self.read_round(&parts, count, fencing_tokens).await?;
            // A single partition is read from one snapshot, so it needs no second round.
            let second = match parts.len() {
                1 => first.clone(),
                _ => self.read_round(&parts, count, fencing_tokens).await?,
            };
            conflicts = find_conflicts(&first, &second);
            if conflicts.iter().all(Option::is_none) {
                let items = second.into_iter().map(|one| one.found).collect();
                return Ok(TransactGetOutcome::Items(items));
            }
            rt::sleep(BACKOFF * attempt).await;
        }
        Ok(TransactGetOutcome::Cancelled(conflicts))
    }

    async fn read_round(
        &self,
        parts: &Parts,
        count: usize,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<Vec<StampedItem>, Failure> {
        let requests = parts.iter().map(|(participant, keys)| async move {
            let wanted = keys.iter().map(|(_, key)| key.clone()).collect();
            let request = ItemRequest::Stamped(wanted);
            let response = self
                .node
                .items
                .send_to_partition_with_tokens(
                    participant.table,
                    participant.partition,
                    &request,
                    fencing_tokens,
                )
                .await;
            (keys, response)
        });
        let mut found: Vec<Option<StampedItem>> = vec![None; count];
        let responses = join_all(requests).await;
        let hold = responses.iter().rev().find_map(|(_, response)| response.as_ref().err()?.hold());
        for (keys, response) in responses {
            let response = response.map_err(|error| match Failure::from(error) {
                Failure::Final(error) => Failure::Final(error.or_hold(hold)),
                failure => failure,
            });
            let ItemResponse::Stamped(list) = response? else {
                return Err(BackendError::Internal.into());
            };
            for ((index, _), stamped) in keys.iter().zip(list) {
                found[*index] = Some(stamped);
            }
        }
        found.into_iter().map(|one| one.ok_or(BackendError::Internal.into())).collect()
    }
}

/// Reports a conflict for each item that had an intent, or that changed between the two rounds.
fn find_conflicts(first: &[StampedItem], second: &[StampedItem]) -> Vec<Option<CancelReason>> {
    let of = |(one, two): (&StampedItem, &StampedItem)| {
        let is_in_conflict = one.held || two.held || one.stamp != two.stamp;
        is_in_conflict.then_some(CancelReason::Conflict)
    };
    first.iter().zip(second).map(of).collect()
}
