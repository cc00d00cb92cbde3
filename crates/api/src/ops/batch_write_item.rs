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
use meridian_model::{Item, Key, KeyError};
use meridian_partition::{Action, Returns, Write, WriteOutcome};
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields, Wording, write_item};

use crate::backend::{Backend, BackendError};
use crate::errors::{backend as backend_error, invalid, key as key_error};
use crate::indexes::index_definitions;
use crate::items::capacity::{Consumed, Report};
use crate::items::collections::Collections;
use crate::items::writes::check_put;
use crate::tables::table_lookup;

pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let report = Report::take(&mut fields);
    let collections = Collections::take(&mut fields);
    let requests = requests(&mut fields)?;
    let mut writes: Vec<TableWrites> = Vec::new();
    for (name, requests) in requests {
        let table = table_lookup::serving(backend, &name)?;
        let bound = TableWrites::bind(name, table, requests)?;
        // A table can stand there by its name and by its ARN.
        if writes.iter().any(|known| known.shares_item(&bound)) {
            return Err(duplicates());
        }
        writes.push(bound);
    }
    let outcomes = join_all(writes.iter().map(|table| table.run(backend))).await;
    answer(report, collections, &writes, outcomes)
}

/// How each write of a table ended.
type Outcomes = Vec<Result<WriteOutcome, BackendError>>;

fn answer(
    report: Report,
    collections: Collections,
    writes: &[TableWrites],
    outcomes: Vec<Outcomes>,
) -> Result<Vec<u8>, ApiError> {
    let mut answer = Answer::default();
    for (table, outcomes) in writes.iter().zip(outcomes) {
        answer.add(table, outcomes)?;
    }
    answer.finish(report, collections, writes)
}

/// One write of a request.
enum Request {
    Put(Item),
    Delete(Item),
}

fn requests(fields: &mut Fields) -> Result<Vec<(String, Vec<Request>)>, ApiError> {
    let tables = fields.take_map("RequestItems").unwrap_or_default();
    let mut requests = Vec::with_capacity(tables.len());
    let mut count = 0;
    for (table, node) in tables {
        let list = node.into_list();
        count += list.len();
        if count > BATCH_WRITE_ITEMS_MAX {
            return Err(invalid("Too many items requested for the BatchWriteItem call"));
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
                let item = item.checked(Wording::Older)?;
                check_put(&item)?;
                Ok(Request::Put(item))
            }
            (None, Some(mut delete)) => {
                let key = delete.take_item("Key").expect("Key is required by the constraints");
                key.checked(Wording::Older).map(Request::Delete)
            }
            // The service words both alike.
            (Some(_), Some(_)) | (None, None) => Err(invalid(
                "Supplied AttributeValue has more than one datatypes set, must contain exactly \
                 one of the supported datatypes",
            )),
        }
    }
}

struct TableWrites {
    /// As the request names the table.
    name: String,
    table: Arc<TableRecord>,
    writes: Vec<(Key, Action)>,
}

impl TableWrites {
    fn bind(
        name: String,
        table: Arc<TableRecord>,
        requests: Vec<Request>,
    ) -> Result<Self, ApiError> {
        let schema = &table.definition.key;
        let mut writes: Vec<(Key, Action)> = Vec::with_capacity(requests.len());
        for request in requests {
            let (key, action) = match request {
                Request::Put(item) => (schema.key_of_item(&item), Action::Put(item)),
                Request::Delete(key) => (schema.key_exact(&key), Action::Delete),
            };
            let key = key.map_err(batch_key_error)?;
            if let Action::Put(item) = &action {
                index_definitions::check_item(&table.definition, item)?;
            }
            if writes.iter().any(|(known, _)| *known == key) {
                return Err(duplicates());
            }
            writes.push((key, action));
        }
        Ok(TableWrites { name, table, writes })
    }

    fn shares_item(&self, other: &TableWrites) -> bool {
        let has = |key: &Key| other.writes.iter().any(|(known, _)| known == key);
        self.table.id == other.table.id && self.writes.iter().any(|(key, _)| has(key))
    }

    async fn run(&self, backend: &dyn Backend) -> Outcomes {
        let writes = self.writes.iter().map(|(key, action)| {
            let (key, action) = (key.clone(), action.clone());
            let write = Write { key, action, condition: None, returns: Returns::default() };
            backend.write(&self.table, write)
        });
        // `join_all` would poll every write whenever one partition responds.
        writes.collect::<FuturesOrdered<_>>().collect().await
    }
}

fn duplicates() -> ApiError {
    invalid("Provided list of item keys contains duplicates")
}

/// A put whose key attributes are missing or of another type is told as a key that does not fit.
fn batch_key_error(error: KeyError) -> ApiError {
    key_error(match error {
        KeyError::Missing(_) | KeyError::Mismatch { .. } => KeyError::NotTheSchema,
        KeyError::NotTheSchema
        | KeyError::Vector(..)
        | KeyError::EmptyString(_)
        | KeyError::EmptyBinary(_)
        | KeyError::PartitionTooLong
        | KeyError::IndexTooLong { .. }
        | KeyError::SortTooLong => error,
    })
}

#[derive(Default)]
struct Answer {
    unprocessed: Vec<(String, Vec<u8>)>,
    units: Vec<(String, Consumed)>,
    applied: usize,
    refused: Option<BackendError>,
}

impl Answer {
    fn add(&mut self, table: &TableWrites, outcomes: Outcomes) -> Result<(), ApiError> {
        let (mut left, mut units) = (Vec::new(), Consumed::default());
        for (write, outcome) in table.writes.iter().zip(outcomes) {
            match outcome {
                Ok(WriteOutcome::Done(done)) => {
                    self.applied += 1;
                    units.add(Consumed::of_write(&table.table, &done));
                }
                Ok(WriteOutcome::Refused(refusal)) => return Err(invalid(refusal.to_string())),
                // The client asks again, as for a table that is busy.
                Ok(WriteOutcome::Conflict) => {
                    self.refused = Some(BackendError::Throttled);
                    left.push(write);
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
                    | BackendError::RpoLimit
                    | BackendError::NoQuorum
                    | BackendError::WriteRegion { .. }
                    | BackendError::Incomplete { .. }
                    | BackendError::Unavailable { maybe_applied: false }),
                ) => {
                    self.refused = Some(error);
                    left.push(write);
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
        if !left.is_empty() {
            self.unprocessed.push((name.clone(), table.again(&left)));
        }
        self.units.push((name, units));
        Ok(())
    }

    /// When nothing at all was written, the request was refused as a whole.
    fn finish(
        self,
        report: Report,
        collections: Collections,
        writes: &[TableWrites],
    ) -> Result<Vec<u8>, ApiError> {
        if let Some(error) = self.refused.filter(|_| self.applied == 0) {
            return Err(backend_error(error));
        }
        let mut out = Vec::new();
        let mut answer = Object::open(&mut out);
        report.write_list(&mut answer, &self.units);
        let touched = writes.iter().map(|one| {
            let partitions = one.writes.iter().map(|(key, _)| &key.partition).collect();
            (&one.table.definition, one.name.as_str(), partitions)
        });
        collections.write_map(&mut answer, touched);
        let mut unprocessed = Object::open(answer.key("UnprocessedItems"));
        for (table, writes) in &self.unprocessed {
            unprocessed.key(table).extend_from_slice(writes);
        }
        unprocessed.close();
        answer.close();
        Ok(out)
    }
}

impl TableWrites {
    /// Writes the requests that are left.
    fn again(&self, writes: &[&(Key, Action)]) -> Vec<u8> {
        let mut out = Vec::new();
        let mut list = Array::open(&mut out);
        for (key, action) in writes {
            let mut request = Object::open(list.element());
            let (member, part, item) = match action.item() {
                Some(item) => ("PutRequest", "Item", item.clone()),
                None => ("DeleteRequest", "Key", key.to_item(&self.table.definition.key)),
            };
            let mut inner = Object::open(request.key(member));
            write_item(inner.key(part), &item);
            inner.close();
            request.close();
        }
        list.close();
        out
    }
}

#[cfg(test)]
mod tests {
    use meridian_partition::Done;
    use meridian_wire::{Operation, read_request};

    use super::*;
    use crate::tests::table;

    const MAKE: &str = r#"{"TableName":"batches","BillingMode":"PAY_PER_REQUEST",
        "KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
        "AttributeDefinitions":[{"AttributeName":"a","AttributeType":"S"}]}"#;

    /// What is answered when two puts and a delete end so; the request names the table like that.
    fn told(name: &str, outcomes: [Option<BackendError>; 3]) -> Result<String, ApiError> {
        let body = format!(
            r#"{{"ReturnConsumedCapacity":"TOTAL","RequestItems":{{"{name}":[
                {{"PutRequest":{{"Item":{{"a":{{"S":"x"}},"n":{{"N":"1"}}}}}}}},
                {{"PutRequest":{{"Item":{{"a":{{"S":"y"}}}}}}}},
                {{"DeleteRequest":{{"Key":{{"a":{{"S":"z"}}}}}}}}]}}}}"#
        );
        let mut fields = read_request(Operation::BatchWriteItem, body.as_bytes())?;
        let (report, collections) = (Report::take(&mut fields), Collections::take(&mut fields));
        let (name, requests) = requests(&mut fields)?.remove(0);
        let writes = [TableWrites::bind(name, table(MAKE), requests)?];
        let outcomes = outcomes.map(|failed| match failed {
            None => Ok(WriteOutcome::Done(Done { new_bytes: 2, ..Done::default() })),
            Some(error) => Err(error),
        });
        let told = answer(report, collections, &writes, vec![outcomes.into()])?;
        Ok(String::from_utf8(told).expect("answers are JSON"))
    }

    #[test]
    fn writes_that_were_not_applied_are_unprocessed() {
        let unavailable = BackendError::Unavailable { maybe_applied: false };
        for name in ["batches", "arn:aws:dynamodb:eu-test-1:000000000000:table/batches"] {
            let left = [Some(BackendError::Throttled), None, Some(unavailable.clone())];
            let expected = format!(
                r#"{{"ConsumedCapacity":[{{"CapacityUnits":1.0,"TableName":"{name}"}}],"UnprocessedItems":{{"#
            ) + &format!(
                r#""{name}":[{{"PutRequest":{{"Item":{{"a":{{"S":"x"}},"n":{{"N":"1"}}}}}}}},"#
            ) + r#"{"DeleteRequest":{"Key":{"a":{"S":"z"}}}}]}}"#;
            assert_eq!(told(name, left), Ok(expected));
        }
    }

    #[test]
    fn a_batch_of_which_nothing_was_applied_is_refused() {
        let refused = told("batches", [0; 3].map(|_| Some(BackendError::Throttled)));
        assert_eq!(refused.unwrap_err().row().name, "ProvisionedThroughputExceededException");
    }

    #[test]
    fn an_unknown_write_makes_the_batch_unknown() {
        let refused = told("batches", [None, Some(BackendError::Timeout), None]);
        assert_eq!(refused.unwrap_err().row().name, "InternalServerError");
    }
}
