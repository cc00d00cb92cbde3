//! Read-only transactions, which return a consistent snapshot of items without writing anything.
//!
//! Every item is read twice. If no item changed between its two reads and none was held by a
//! transaction, then all items had those values at the moment between the two rounds.
//!
//! # Invariants
//!
//! - All first reads complete before any second read starts.
//! - The items of a partition are kept only if there is memory for them.
//!
//! Tested by `cluster_tests/tables/transact.rs` of `meridian-node`.

use super::{Failure, participant_for_key};
use crate::Coordinator;
use futures_util::future::join_all;
use meridian_api::backend::BackendError;
use meridian_api::memory::Reservation;
use meridian_api::transactions::transact::{CancelReason, TransactGetOutcome};
use meridian_base::TableId;
use meridian_base::boxed;
use meridian_base::limits::TRANSACTION_BYTES_MAX;
use meridian_control::region::TableRecord;
use meridian_model::Key;
use meridian_partition::read::StampedItem;
use meridian_partition::transact::Participant;
use meridian_replica::messages::items::{ItemRequest, ItemResponse};
use meridian_replica::refused::ItemError;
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

/// The items of one round, in the order of the request.
struct Round {
    items: Vec<StampedItem>,
    _reservations: Vec<Reservation>,
}

impl Round {
    fn exceeds_transaction_size(&self) -> bool {
        self.items.iter().map(|one| one.found.bytes).sum::<usize>() > TRANSACTION_BYTES_MAX
    }

    fn into_outcome(self) -> TransactGetOutcome {
        TransactGetOutcome::Items(self.items.into_iter().map(|one| one.found).collect())
    }
}

impl Coordinator {
    /// Reads a consistent snapshot of items. If they exceed the size of a transaction, they need not be consistent, and
    /// the caller must refuse the request.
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
            if first.exceeds_transaction_size() {
                return Ok(first.into_outcome());
            }
            // A single partition is read from one snapshot, so it needs no second round.
            let second = match parts.len() {
                1 => None,
                _ => Some(self.read_round(&parts, count, fencing_tokens).await?),
            };
            conflicts = find_conflicts(&first.items, &second.as_ref().unwrap_or(&first).items);
            if conflicts.iter().all(Option::is_none) {
                return Ok(second.unwrap_or(first).into_outcome());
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
    ) -> Result<Round, Failure> {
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
            (keys, response.and_then(|response| self.reserve_items(response)))
        });
        let mut found: Vec<Option<StampedItem>> = vec![None; count];
        let responses = join_all(requests).await;
        let hold = responses.iter().rev().find_map(|(_, response)| response.as_ref().err()?.hold());
        let mut reservations = Vec::with_capacity(responses.len());
        for (keys, response) in responses {
            let response = response.map_err(|error| match Failure::from(error) {
                Failure::Final(error) => Failure::Final(error.or_hold(hold)),
                failure => failure,
            });
            let (list, reservation) = response?;
            reservations.push(reservation);
            for ((index, _), stamped) in keys.iter().zip(list) {
                found[*index] = Some(stamped);
            }
        }
        let items: Option<Vec<StampedItem>> = found.into_iter().collect();
        Ok(Round { items: items.ok_or(BackendError::Internal)?, _reservations: reservations })
    }

    /// Reserves memory for the items of one partition as soon as they arrive, or drops them.
    fn reserve_items(
        &self,
        response: ItemResponse,
    ) -> Result<(Vec<StampedItem>, Reservation), ItemError> {
        let items = match response {
            ItemResponse::Stamped(items) => items,
            other => return Err(other.unexpected_response_error()),
        };
        let bytes: usize = items.iter().map(|item| item.found.bytes).sum();
        let reservation = self.node.options.request_memory.reserve_result(bytes);
        Ok((items, reservation.map_err(|_| ItemError::Overloaded)?))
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
