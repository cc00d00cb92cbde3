//! What the transaction operations share: cancellation reasons and capacity costs.
//!
//! Tested by `transact_write.txt` and `transact_get.txt`.

use std::sync::Arc;

use meridian_base::limits::TRANSACTION_BYTES_MAX;
use meridian_control::region::TableRecord;
use meridian_model::key::partition_hash;
use meridian_model::{AttributeValue, Key, item_bytes};
use meridian_partition::{Done, GetOutcome, Refusal};
use meridian_wire::error::CancellationReason;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::{RequestError, WriteFault, throughput_exceeded_message, validation_error};
use crate::items::capacity::Consumed;
use crate::items::writes::check_update;
use crate::transactions::transact::{
    CancelReason, TransactToken, TransactWrite, TransactWriteOutcome,
};
use meridian_routing::fencing::Tokens;

/// The cost of a transaction relative to the same individual requests (AWS: two underlying reads or writes of every
/// item).
const COST_FACTOR: f64 = 2.0;

/// Takes `ClientRequestToken`. The fingerprint of the request covers all of `member`.
pub fn take_token(fields: &mut Fields, member: &str) -> Option<TransactToken> {
    let token = fields.take_text("ClientRequestToken")?;
    let specified = AttributeValue::S(format!("{:?}", fields.get(member)));
    Some(TransactToken { token, fingerprint: partition_hash(&specified) })
}

/// Collects the actions of a transaction. A key error cancels the transaction, and only the first is reported.
pub fn cancel_on_first_key_error<T>(
    members: impl Iterator<Item = Result<T, WriteFault>>,
) -> Result<Vec<T>, ApiError> {
    collect_or_cancel(members, 1)
}

/// Collects the actions of a transaction. A key error cancels the transaction, and all of them are reported.
pub fn cancel_on_key_errors<T>(
    members: impl Iterator<Item = Result<T, WriteFault>>,
) -> Result<Vec<T>, ApiError> {
    collect_or_cancel(members, usize::MAX)
}

fn collect_or_cancel<T>(
    members: impl Iterator<Item = Result<T, WriteFault>>,
    reported_max: usize,
) -> Result<Vec<T>, ApiError> {
    let mut taken = Vec::new();
    let mut reasons = Vec::new();
    let mut key_errors = 0;
    for member in members {
        let text = match member {
            Ok(member) => {
                taken.push(member);
                None
            }
            Err(WriteFault::Key(text)) => {
                key_errors += 1;
                (key_errors <= reported_max).then_some(text)
            }
            Err(WriteFault::Request(error)) => return Err(error),
        };
        let code = if text.is_some() { "ValidationError" } else { "None" };
        reasons.push(CancellationReason { code, message: text, item: None });
    }
    if key_errors == 0 { Ok(taken) } else { Err(ApiError::TransactionCanceled(reasons)) }
}

/// Refuses two actions on one item.
pub fn check_items<'a>(
    items: impl Iterator<Item = (&'a Arc<TableRecord>, &'a Key)>,
) -> Result<(), ApiError> {
    let mut seen: Vec<(u64, Vec<u8>)> = Vec::with_capacity(items.size_hint().0);
    for (table, key) in items {
        seen.push((table.id.0, key.encode().into_bytes()));
    }
    seen.sort_unstable();
    if seen.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(validation_error(
            "Transaction request cannot include multiple operations on one item",
        ));
    }
    Ok(())
}

/// The result of a successful write transaction.
pub enum Written {
    /// This request applied the transaction. Contains the result of each action.
    Applied(Vec<Done>),
    /// An earlier request with the same token applied the transaction.
    AlreadyApplied,
}

/// Applies writes atomically. `inserts` marks the writes whose condition is that the item does not exist.
pub async fn write(
    backend: &dyn Backend,
    writes: Vec<TransactWrite>,
    inserts: &[bool],
    token: Option<TransactToken>,
    fencing_tokens: Option<&Tokens>,
) -> Result<Written, RequestError> {
    check_size(&writes)?;
    let refused = writes.iter().map(|entry| check_update(&entry.write.action).err());
    let refused: Vec<_> = refused.map(|refusal| refusal.map(CancelReason::Refused)).collect();
    if refused.iter().any(Option::is_some) {
        return Err(cancellation_error(refused, inserts).into());
    }
    match backend.transact_write(writes, token, fencing_tokens).await? {
        TransactWriteOutcome::Done(done) => Ok(Written::Applied(done)),
        TransactWriteOutcome::AlreadyApplied => Ok(Written::AlreadyApplied),
        TransactWriteOutcome::Cancelled(reasons) => Err(empty_index_key_error(&reasons)
            .unwrap_or_else(|| cancellation_error(reasons, inserts))
            .into()),
        TransactWriteOutcome::ParameterMismatch => Err(ApiError::IdempotentParameterMismatch(
            "The request uses the same client token as a previous, but non-identical request. Do \
             not reuse a client token with different requests, unless the requests are identical"
                .to_owned(),
        )
        .into()),
        TransactWriteOutcome::InProgress => Err(ApiError::TransactionInProgress(
            "The transaction with the given request token is already in progress.".to_owned(),
        )
        .into()),
    }
}

/// Refuses a transaction whose puts exceed the total size limit.
fn check_size(writes: &[TransactWrite]) -> Result<(), ApiError> {
    let bytes = |entry: &TransactWrite| entry.write.action.item().map_or(0, item_bytes);
    if writes.iter().map(bytes).sum::<usize>() > TRANSACTION_BYTES_MAX {
        return Err(validation_error(
            "Transaction request size exceeded: the aggregate size of the items in the \
             transaction cannot exceed 4 MB",
        ));
    }
    Ok(())
}

/// Refuses a response whose items exceed the total size limit.
pub fn check_response_size(found: &[GetOutcome]) -> Result<(), ApiError> {
    if found.iter().map(|entry| entry.bytes).sum::<usize>() > TRANSACTION_BYTES_MAX {
        return Err(validation_error(
            "Transaction size exceeded: the aggregate size of the items in the transaction cannot \
             exceed 4 MB",
        ));
    }
    Ok(())
}

/// The error for an update that sets an index key to an empty value. Like a put with an empty key, it rejects the whole
/// request.
fn empty_index_key_error(reasons: &[Option<CancelReason>]) -> Option<ApiError> {
    reasons.iter().flatten().find_map(|reason| match reason {
        CancelReason::Refused(refusal @ Refusal::IndexKeyEmpty(_)) => {
            Some(validation_error(refusal.to_string()))
        }
        _ => None,
    })
}

/// The error for a cancelled transaction, with a reason for each action.
pub fn cancellation_error(reasons: Vec<Option<CancelReason>>, inserts: &[bool]) -> ApiError {
    let inserts = inserts.iter().copied().chain(std::iter::repeat(false));
    let describe = |(reason, inserts): (Option<CancelReason>, bool)| {
        let of = |code, message: &str| (code, Some(message.to_owned()));
        let ((code, message), item) = match reason {
            None => (("None", None), None),
            Some(CancelReason::ConditionFailed(item)) if inserts => {
                (of("DuplicateItem", "Duplicate primary key exists in table"), item)
            }
            Some(CancelReason::ConditionFailed(item)) => {
                (of("ConditionalCheckFailed", "The conditional request failed"), item)
            }
            Some(CancelReason::Refused(refusal)) => {
                (of("ValidationError", &refusal.to_string()), None)
            }
            Some(CancelReason::Conflict) => {
                (of("TransactionConflict", "Transaction is ongoing for the item"), None)
            }
            Some(CancelReason::Exceeded(limit)) => {
                let code = if limit.on_demand {
                    "ThrottlingError"
                } else {
                    "ProvisionedThroughputExceeded"
                };
                (of(code, throughput_exceeded_message(&limit)), None)
            }
        };
        CancellationReason { code, message, item }
    };
    ApiError::TransactionCanceled(reasons.into_iter().zip(inserts).map(describe).collect())
}

/// Adds up costs by table, as the request names it, in the order of the tables' first use.
pub fn costs_by_table<'a>(
    parts: impl Iterator<Item = (&'a str, Consumed)>,
) -> Vec<(String, Consumed)> {
    let mut sums: Vec<(String, Consumed)> = Vec::new();
    for (table, mut consumed) in parts {
        consumed.scale(COST_FACTOR);
        match sums.iter_mut().find(|(name, _)| name == table) {
            Some((_, sum)) => sum.add(consumed),
            None => sums.push((table.to_owned(), consumed)),
        }
    }
    sums
}
