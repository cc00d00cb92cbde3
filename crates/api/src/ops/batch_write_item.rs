//! BatchWriteItem.
//!
//! # Invariants
//!
//! - Everything is checked before anything is written.
//! - Everything in the response is keyed as the request names the table, by name or by ARN.
//! - Only writes that were certainly not applied are returned as unprocessed. If one may have been
//!   applied, the whole request fails with InternalServerError, and retrying it is harmless.
//!
//! Tested by the golden transcripts, and below with writes that fail.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesOrdered;
use meridian_base::limits::BATCH_WRITE_ITEMS_MAX;
use meridian_control::region::TableRecord;
use meridian_model::{Item, Key, KeyError, LazyItem};
use meridian_partition::{Action, Returns, Write, WriteOutcome};
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields, Wording, write_item, write_lazy_item};

use crate::backend::{Backend, BackendError};
use crate::errors::{RequestError, backend_error, key_error, validation_error};
use crate::indexes::index_definitions;
use crate::items::capacity::{Consumed, ReturnCapacity};
use crate::items::collections::ReturnCollectionMetrics;
use crate::items::writes::check_put;
use crate::tables::table_lookup;
use meridian_routing::fencing::Tokens;

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let return_capacity = ReturnCapacity::take(&mut fields);
    let collections = ReturnCollectionMetrics::take(&mut fields);
    let requests = take_requests(&mut fields)?;
    let mut writes: Vec<TableWrites> = Vec::new();
    for (name, requests) in requests {
        let table = table_lookup::serving_table(backend, &name, fencing_tokens)?;
        let bound = TableWrites::bind(name, table, requests)?;
        // A request can list the same table twice, by name and by ARN.
        if writes.iter().any(|existing| existing.shares_item(&bound)) {
            return Err(duplicate_keys_error().into());
        }
        writes.push(bound);
    }
    let mut running = Vec::with_capacity(writes.len());
    for table in &mut writes {
        running.push(table.run(backend, fencing_tokens));
    }
    let outcomes = join_all(running).await;
    encode_response(return_capacity, collections, &writes, outcomes)
}

/// The outcome of each write to a table.
type Outcomes = Vec<Result<WriteOutcome, BackendError>>;

fn encode_response(
    return_capacity: ReturnCapacity,
    collections: ReturnCollectionMetrics,
    writes: &[TableWrites],
    outcomes: Vec<Outcomes>,
) -> Result<Vec<u8>, RequestError> {
    let hold = outcomes.iter().flatten().rev().find_map(|result| result.as_ref().err()?.hold());
    let mut output = ResponseBuilder::default();
    for (table, outcomes) in writes.iter().zip(outcomes) {
        output.add(table, outcomes)?;
    }
    let response = output.finish(return_capacity, collections, writes);
    response.map_err(|error| RequestError::from(error).with_hold(hold))
}

/// One write of a request.
enum Request {
    Put(Item),
    Delete(Item),
}

fn take_requests(fields: &mut Fields) -> Result<Vec<(String, Vec<Request>)>, ApiError> {
    let tables = fields.take_map("RequestItems").unwrap_or_default();
    let mut requests = Vec::with_capacity(tables.len());
    let mut count = 0;
    for (table, node) in tables {
        let list = node.into_list();
        count += list.len();
        if count > BATCH_WRITE_ITEMS_MAX {
            return Err(validation_error("Too many items requested for the BatchWriteItem call"));
        }
        let list = list.into_iter().map(|node| Request::take(node.into_fields()));
        let list = list.collect::<Result<Vec<Request>, ApiError>>()?;
        requests.push((table, list));
    }
    Ok(requests)
}

impl Request {
    fn take(mut fields: Fields) -> Result<Self, ApiError> {
        let put = fields.take_fields("PutRequest");
        let delete = fields.take_fields("DeleteRequest");
        match (put, delete) {
            (Some(mut put), None) => {
                let item = put.take_item("Item").expect("Item is required by the constraints");
                let item = item.validate(Wording::Older)?;
                check_put(&item)?;
                Ok(Request::Put(item))
            }
            (None, Some(mut delete)) => {
                let key = delete.take_item("Key").expect("Key is required by the constraints");
                key.validate(Wording::Older).map(Request::Delete)
            }
            // DynamoDB uses the same message for both cases.
            (Some(_), Some(_)) | (None, None) => Err(validation_error(
                "Supplied AttributeValue has more than one datatypes set, must contain exactly \
                 one of the supported datatypes",
            )),
        }
    }
}

struct TableWrites {
    /// The table name or ARN, as given in the request.
    name: String,
    table: Arc<TableRecord>,
    /// Each key with the encoded item of its put, which `UnprocessedItems` may need. A decoded copy of a document would
    /// need many times the memory.
    writes: Vec<(Key, Option<LazyItem>)>,
    /// The action for each key, until it is sent.
    actions: Vec<Action>,
}

impl TableWrites {
    fn bind(
        name: String,
        table: Arc<TableRecord>,
        requests: Vec<Request>,
    ) -> Result<Self, ApiError> {
        let schema = &table.definition.key;
        let mut writes: Vec<(Key, Option<LazyItem>)> = Vec::with_capacity(requests.len());
        let mut actions = Vec::with_capacity(requests.len());
        for request in requests {
            let (key, action) = match request {
                Request::Put(item) => (schema.key_of_item(&item), Action::Put(item.into())),
                Request::Delete(key) => (schema.parse_key(&key), Action::Delete),
            };
            let key = key.map_err(batch_key_error)?;
            if let Action::Put(item) = &action {
                index_definitions::check_item(&table.definition, item)?;
            }
            if writes.iter().any(|(existing, _)| *existing == key) {
                return Err(duplicate_keys_error());
            }
            writes.push((key, action.item().map(LazyItem::encoded)));
            actions.push(action);
        }
        Ok(TableWrites { name, table, writes, actions })
    }

    fn shares_item(&self, other: &TableWrites) -> bool {
        let has = |key: &Key| other.writes.iter().any(|(existing, _)| existing == key);
        self.table.id == other.table.id && self.writes.iter().any(|(key, _)| has(key))
    }

    async fn run(&mut self, backend: &dyn Backend, fencing_tokens: Option<&Tokens>) -> Outcomes {
        let actions = std::mem::take(&mut self.actions);
        let mut writes = FuturesOrdered::new();
        for ((key, _), action) in self.writes.iter().zip(actions) {
            let key = key.clone();
            let write = Write { key, action, condition: None, returns: Returns::default() };
            writes.push_back(backend.write(&self.table, write, fencing_tokens));
        }
        // `join_all` would poll every write whenever one partition responds.
        writes.collect().await
    }
}

fn duplicate_keys_error() -> ApiError {
    validation_error("Provided list of item keys contains duplicates")
}

/// Reports a missing or mistyped key attribute of a put as a schema mismatch.
fn batch_key_error(error: KeyError) -> ApiError {
    key_error(match error {
        KeyError::Missing(_) | KeyError::Mismatch { .. } => KeyError::SchemaMismatch,
        KeyError::SchemaMismatch
        | KeyError::Vector(..)
        | KeyError::EmptyString(_)
        | KeyError::EmptyBinary(_)
        | KeyError::PartitionTooLong
        | KeyError::IndexTooLong { .. }
        | KeyError::SortTooLong => error,
    })
}

#[derive(Default)]
struct ResponseBuilder {
    unprocessed: Vec<(String, Vec<u8>)>,
    units: Vec<(String, Consumed)>,
    applied: usize,
    refused: Option<BackendError>,
}

impl ResponseBuilder {
    fn add(&mut self, table: &TableWrites, outcomes: Outcomes) -> Result<(), ApiError> {
        let mut remaining = Vec::new();
        let mut units = Consumed::default();
        for (write, outcome) in table.writes.iter().zip(outcomes) {
            match outcome {
                Ok(WriteOutcome::Done(done)) => {
                    self.applied += 1;
                    units.add(Consumed::of_write(&table.table, &done));
                }
                Ok(WriteOutcome::Refused(refusal)) => {
                    return Err(validation_error(refusal.to_string()));
                }
                // The client retries the write, as it does after throttling.
                Ok(WriteOutcome::Conflict) => {
                    self.refused = Some(BackendError::Throttled);
                    remaining.push(write);
                }
                // A batch has no conditions.
                Ok(WriteOutcome::ConditionFailed { .. }) => {
                    return Err(ApiError::InternalServerError);
                }
                Err(
                    error @ (BackendError::Throttled
                    | BackendError::Overloaded
                    | BackendError::Exceeded(_)
                    | BackendError::ShortOfDisk
                    | BackendError::ArchiveUnreadable(_)
                    | BackendError::RpoLimit
                    | BackendError::NoQuorum
                    | BackendError::WriteRegion { .. }
                    | BackendError::IncompatibleTables(_)
                    | BackendError::Incomplete
                    | BackendError::Redirect(_)
                    | BackendError::Hold(_)
                    | BackendError::Unavailable { maybe_applied: false }),
                ) => {
                    self.refused = Some(error);
                    remaining.push(write);
                }
                Err(
                    error @ (BackendError::Unavailable { maybe_applied: true }
                    | BackendError::Timeout
                    | BackendError::Internal
                    | BackendError::ResourceNotFound),
                ) => return Err(backend_error(error)),
            }
        }
        let name = table.name.clone();
        if !remaining.is_empty() {
            self.unprocessed.push((name.clone(), table.encode_unprocessed(&remaining)?));
        }
        self.units.push((name, units));
        Ok(())
    }

    /// Encodes the response. If no write was applied, the whole request fails.
    fn finish(
        self,
        return_capacity: ReturnCapacity,
        collections: ReturnCollectionMetrics,
        writes: &[TableWrites],
    ) -> Result<Vec<u8>, ApiError> {
        if let Some(error) = self.refused.filter(|_| self.applied == 0) {
            return Err(backend_error(error));
        }
        let mut out = Vec::new();
        let mut output = Object::open(&mut out);
        return_capacity.write_list(&mut output, &self.units);
        let touched = writes.iter().map(|entry| {
            let partitions = entry.writes.iter().map(|(key, _)| &key.partition).collect();
            (&entry.table.definition, entry.name.as_str(), partitions)
        });
        collections.write_map(&mut output, touched);
        let mut unprocessed = Object::open(output.key("UnprocessedItems"));
        for (table, writes) in &self.unprocessed {
            unprocessed.key(table).extend_from_slice(writes);
        }
        unprocessed.close();
        output.close();
        Ok(out)
    }
}

impl TableWrites {
    /// Encodes the `UnprocessedItems` entry of this table.
    fn encode_unprocessed(&self, writes: &[&(Key, Option<LazyItem>)]) -> Result<Vec<u8>, ApiError> {
        let mut out = Vec::new();
        let mut list = Array::open(&mut out);
        for (key, item) in writes {
            let mut request = Object::open(list.element());
            if let Some(item) = item {
                let mut put = Object::open(request.key("PutRequest"));
                write_lazy_item(put.key("Item"), item)
                    .map_err(|_| ApiError::InternalServerError)?;
                put.close();
            } else {
                let mut delete = Object::open(request.key("DeleteRequest"));
                write_item(delete.key("Key"), &key.to_item(&self.table.definition.key));
                delete.close();
            }
            request.close();
        }
        list.close();
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use meridian_partition::Done;
    use meridian_wire::{Operation, read_request};

    use super::*;
    use crate::tests::table;
    use meridian_routing::fencing::Hold;

    const MAKE: &str = r#"{"TableName":"batches","BillingMode":"PAY_PER_REQUEST",
        "KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
        "AttributeDefinitions":[{"AttributeName":"a","AttributeType":"S"}]}"#;

    /// The response to two puts and a delete with these outcomes, for a table with this name or ARN.
    fn respond(name: &str, outcomes: [Option<BackendError>; 3]) -> Result<String, RequestError> {
        let body = format!(
            r#"{{"ReturnConsumedCapacity":"TOTAL","RequestItems":{{"{name}":[
                {{"PutRequest":{{"Item":{{"a":{{"S":"x"}},"n":{{"N":"1"}}}}}}}},
                {{"PutRequest":{{"Item":{{"a":{{"S":"y"}}}}}}}},
                {{"DeleteRequest":{{"Key":{{"a":{{"S":"z"}}}}}}}}]}}}}"#
        );
        let mut fields = read_request(Operation::BatchWriteItem, body.as_bytes())?;
        let return_capacity = ReturnCapacity::take(&mut fields);
        let collections = ReturnCollectionMetrics::take(&mut fields);
        let (name, requests) = take_requests(&mut fields)?.remove(0);
        let writes = [TableWrites::bind(name, table(MAKE), requests)?];
        let outcomes = outcomes.map(|failed| match failed {
            None => Ok(WriteOutcome::Done(Done { new_bytes: 2, ..Done::default() })),
            Some(error) => Err(error),
        });
        let encoded =
            encode_response(return_capacity, collections, &writes, vec![outcomes.into()])?;
        Ok(String::from_utf8(encoded).expect("responses are JSON"))
    }

    #[test]
    fn writes_that_were_not_applied_are_unprocessed() {
        let unavailable = BackendError::Unavailable { maybe_applied: false };
        for name in ["batches", "arn:aws:dynamodb:eu-test-1:000000000000:table/batches"] {
            let remaining = [Some(BackendError::Throttled), None, Some(unavailable.clone())];
            let expected = format!(
                r#"{{"ConsumedCapacity":[{{"CapacityUnits":1.0,"TableName":"{name}"}}],"UnprocessedItems":{{"#
            ) + &format!(
                r#""{name}":[{{"PutRequest":{{"Item":{{"a":{{"S":"x"}},"n":{{"N":"1"}}}}}}}},"#
            ) + r#"{"DeleteRequest":{"Key":{"a":{"S":"z"}}}}]}}"#;
            assert_eq!(respond(name, remaining), Ok(expected));
        }
    }

    #[test]
    fn a_batch_of_which_nothing_was_applied_is_refused() {
        let refused = respond("batches", [0; 3].map(|_| Some(BackendError::Throttled)));
        assert_eq!(refused.unwrap_err().error.row().name, "ProvisionedThroughputExceededException");
    }

    #[test]
    fn a_batch_is_held_only_if_nothing_was_applied() {
        let held = || Some(BackendError::Hold(Hold::Fence));
        let hold_of = |outcomes| respond("batches", outcomes).err().and_then(|error| error.hold);
        assert_eq!(hold_of([held(), held(), Some(BackendError::ShortOfDisk)]), Some(Hold::Fence));
        assert_eq!(hold_of([held(), None, held()]), None);
        assert_eq!(hold_of([held(), Some(BackendError::Timeout), held()]), None);
    }

    #[test]
    fn an_unknown_write_makes_the_batch_unknown() {
        let refused = respond("batches", [None, Some(BackendError::Timeout), None]);
        assert_eq!(refused.unwrap_err().error.row().name, "InternalServerError");
    }
}
