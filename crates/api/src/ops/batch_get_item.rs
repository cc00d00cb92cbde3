//! BatchGetItem.
//!
//! # Invariants
//!
//! - A key is returned in `Responses` (or not, when there is no item) or in `UnprocessedKeys`.
//! - Everything in the response is keyed as the request names the table, by name or by ARN.
//! - The returned items stay within 16 MB, and within the memory that the node has. The remaining keys are unprocessed.
//!
//! Tested by the golden transcripts, by `api_tests/memory.rs` of `meridian-node`, and below with reads that fail.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::join_all;
use meridian_base::limits::{BATCH_BYTES_MAX, BATCH_GET_KEYS_MAX, ITEM_BYTES_MAX};
use meridian_control::region::TableRecord;
use meridian_model::{Item, Key};
use meridian_partition::GetOutcome;
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields, Node, Wording, write_item};

use crate::backend::{Backend, BackendError, Consistency};
use crate::errors::{RequestError, backend_error, key_error, validation_error};
use crate::items::capacity::{Consumed, ReturnCapacity};
use crate::items::expressions::{Parameters, reject_unused_placeholders};
use crate::items::projection::Selection;
use crate::items::reads;
use crate::memory::Reservation;
use crate::memory::items::result_bytes;
use crate::request::long_work;
use crate::tables::table_lookup;
use meridian_routing::fencing::Tokens;

const PARAMETERS: Parameters = Parameters {
    expressions: &["ProjectionExpression"],
    legacy: &["AttributesToGet"],
    wording: Wording::Current,
};

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let return_capacity = ReturnCapacity::take(&mut fields);
    let requests = take_requests(&mut fields)?;
    let mut reads = Vec::with_capacity(requests.len());
    for request in requests {
        let table = table_lookup::serving_table(backend, &request.name, fencing_tokens)?;
        reads.push(request.bind(table)?);
    }
    let fetcher = Fetcher::new(backend, fencing_tokens);
    let found = fetcher.fetch(&reads).await;
    let hold = found.iter().flatten().rev().find_map(|result| result.as_ref().err()?.hold());
    let size = long_work::size_of(found.iter().flatten().flatten());
    let response = long_work::encode_reserved(backend, size, || {
        encode_response(return_capacity, &reads, found)
    })
    .await;
    response.map_err(|error| RequestError::from(error).with_hold(hold))
}

/// The result for each requested key of a table.
type Found = Vec<Result<GetOutcome, BackendError>>;

fn encode_response(
    return_capacity: ReturnCapacity,
    reads: &[TableRead],
    found: Vec<Found>,
) -> Result<Vec<u8>, ApiError> {
    let mut output = ResponseBuilder::default();
    for (read, found) in reads.iter().zip(found) {
        output.add(return_capacity, read, found)?;
    }
    output.finish(return_capacity)
}

/// The reads requested from one table.
struct Request {
    /// The table name or ARN, as given in the request.
    name: String,
    retry_parameters: RetryParameters,
    keys: Vec<Item>,
    selection: Selection,
    consistency: Consistency,
}

/// The parameters that are repeated in `UnprocessedKeys`.
#[derive(Clone)]
struct RetryParameters {
    projection: Option<String>,
    names: Vec<(String, String)>,
    attributes: Vec<String>,
}

fn take_requests(fields: &mut Fields) -> Result<Vec<Request>, ApiError> {
    let tables = fields.take_map("RequestItems").unwrap_or_default();
    let mut requests = Vec::with_capacity(tables.len());
    let mut count = 0;
    for (table, node) in tables {
        let request = Request::take(&table, node.into_fields())?;
        count += request.keys.len();
        if count > BATCH_GET_KEYS_MAX {
            return Err(validation_error("Too many items requested for the BatchGetItem call"));
        }
        requests.push(request);
    }
    Ok(requests)
}

impl Request {
    fn take(table: &str, mut fields: Fields) -> Result<Self, ApiError> {
        let retry_parameters = RetryParameters::of(&fields);
        let mut placeholders = PARAMETERS.placeholders(&mut fields)?;
        let keys = fields.take_list("Keys").unwrap_or_default();
        let keys = keys
            .into_iter()
            .map(|key| key.into_item().validate(PARAMETERS.wording))
            .collect::<Result<Vec<Item>, ApiError>>()?;
        if (0..keys.len()).any(|index| keys[..index].contains(&keys[index])) {
            return Err(validation_error("Provided list of item keys contains duplicates"));
        }
        let selection = Selection::take(&mut fields, &mut placeholders)?;
        reject_unused_placeholders(&placeholders)?;
        let consistency = reads::take_consistency(&mut fields);
        Ok(Request { name: table.to_owned(), retry_parameters, keys, selection, consistency })
    }

    fn bind(self, table: Arc<TableRecord>) -> Result<TableRead, ApiError> {
        let schema = &table.definition.key;
        self.selection.check_keys(schema)?;
        let keys = self.keys.iter().map(|key| schema.parse_key(key).map_err(key_error));
        let keys = keys.collect::<Result<Vec<Key>, ApiError>>()?;
        let Request { name, retry_parameters, selection, consistency, .. } = self;
        Ok(TableRead { name, table, retry_parameters, keys, selection, consistency })
    }
}

impl RetryParameters {
    fn of(fields: &Fields) -> Self {
        let text = |node: &Node| node.clone().into_text();
        let projection = fields.get("ProjectionExpression").map(text);
        let names = match fields.get("ExpressionAttributeNames") {
            Some(Node::Map(names)) => {
                names.iter().map(|(key, name)| (key.clone(), text(name))).collect()
            }
            _ => Vec::new(),
        };
        let attributes = match fields.get("AttributesToGet") {
            Some(Node::List(names)) => names.iter().map(text).collect(),
            _ => Vec::new(),
        };
        RetryParameters { projection, names, attributes }
    }
}

struct TableRead {
    name: String,
    table: Arc<TableRecord>,
    retry_parameters: RetryParameters,
    keys: Vec<Key>,
    selection: Selection,
    consistency: Consistency,
}

fn is_limit_of_table(error: &BackendError) -> bool {
    matches!(error, BackendError::Throttled | BackendError::Exceeded(_))
}

/// Reads the items of a batch, and holds the reservation of their memory.
struct Fetcher<'r> {
    backend: &'r dyn Backend,
    fencing_tokens: Option<&'r Tokens>,
    kept: Mutex<Kept>,
}

/// The items that the response will contain.
struct Kept {
    reservation: Reservation,
    bytes: usize,
    /// Whether an item did not fit, so that no further one is read.
    is_full: bool,
}

impl<'r> Fetcher<'r> {
    fn new(backend: &'r dyn Backend, fencing_tokens: Option<&'r Tokens>) -> Self {
        let reservation = backend.request_memory().begin(None);
        let kept = Mutex::new(Kept { reservation, bytes: 0, is_full: false });
        Fetcher { backend, fencing_tokens, kept }
    }

    /// Reads in waves that would fit into the free memory even if every item had the maximum size. Unless the node is
    /// short of memory, one wave covers the batch.
    async fn fetch(&self, reads: &[TableRead]) -> Vec<Found> {
        let mut keys = Vec::new();
        for read in reads {
            for key in &read.keys {
                keys.push((read, key));
            }
        }
        let mut found: Found = Vec::with_capacity(keys.len());
        while found.len() < keys.len() {
            let wave_items = self.backend.request_memory().wave_items_max();
            let mut wave = Vec::new();
            for &(read, key) in keys.iter().skip(found.len()).take(wave_items) {
                wave.push(self.get(read, key));
            }
            let results = join_all(wave).await;
            found.extend(results);
            // A further wave could wait for the same timeout again.
            let mut errors = found.iter().filter_map(|result| result.as_ref().err());
            if let Some(error) = errors.find(|error| !is_limit_of_table(error)).cloned() {
                found.resize(keys.len(), Err(error));
            }
        }
        let mut found = found.into_iter();
        reads.iter().map(|read| found.by_ref().take(read.keys.len()).collect()).collect()
    }

    async fn get(&self, read: &TableRead, key: &Key) -> Result<GetOutcome, BackendError> {
        if self.is_full() {
            return Err(BackendError::Overloaded);
        }
        let reading =
            self.backend.get(&read.table, key.clone(), read.consistency, self.fencing_tokens);
        let found = reading.await?;
        self.keep(found)
    }

    /// Reserves memory for an item as soon as it arrives, or drops the item.
    fn keep(&self, found: GetOutcome) -> Result<GetOutcome, BackendError> {
        let mut kept = self.kept();
        let bytes = result_bytes(found.bytes, 0);
        let total = kept.bytes + found.bytes;
        if total > BATCH_BYTES_MAX
            || (total > ITEM_BYTES_MAX && !self.backend.request_memory().leaves_headroom(bytes))
            || kept.reservation.grow_result(bytes).is_err()
        {
            kept.is_full = true;
            return Err(BackendError::Overloaded);
        }
        kept.bytes += found.bytes;
        Ok(found)
    }

    fn is_full(&self) -> bool {
        self.kept().is_full
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
struct ResponseBuilder {
    responses: Vec<(String, Vec<u8>)>,
    unprocessed: Vec<(String, Vec<u8>)>,
    units: Vec<(String, Consumed)>,
    bytes: usize,
    succeeded: usize,
    failed: Option<BackendError>,
}

impl ResponseBuilder {
    fn add(
        &mut self,
        return_capacity: ReturnCapacity,
        read: &TableRead,
        found: Found,
    ) -> Result<(), ApiError> {
        let mut items = Vec::new();
        let mut remaining = Vec::new();
        let mut units = 0.0;
        let mut list = Array::open(&mut items);
        for (key, found) in read.keys.iter().zip(found) {
            match found {
                Ok(found) => {
                    self.bytes += found.bytes;
                    self.succeeded += 1;
                    units += return_capacity.item_units(&read.table, &found, read.consistency);
                    if let Some(item) = found.item {
                        read.selection.write(list.element(), item)?;
                    }
                }
                Err(error @ (BackendError::ResourceNotFound | BackendError::Internal)) => {
                    return Err(backend_error(error));
                }
                Err(
                    error @ (BackendError::Throttled
                    | BackendError::Overloaded
                    | BackendError::Exceeded(_)
                    | BackendError::Timeout
                    | BackendError::ShortOfDisk
                    | BackendError::ArchiveUnreadable(_)
                    | BackendError::RpoLimit
                    | BackendError::NoQuorum
                    | BackendError::WriteRegion { .. }
                    | BackendError::IncompatibleTables(_)
                    | BackendError::Incomplete
                    | BackendError::Redirect(_)
                    | BackendError::Hold(_)
                    | BackendError::Unavailable { .. }),
                ) => {
                    self.failed = Some(error);
                    remaining.push(key);
                }
            }
        }
        list.close();
        let name = read.name.clone();
        if !remaining.is_empty() {
            self.unprocessed.push((name.clone(), read.encode_unprocessed(&remaining)));
        }
        self.responses.push((name.clone(), items));
        self.units.push((name, units.into()));
        Ok(())
    }

    /// Encodes the response. If every read failed, the whole request fails.
    fn finish(self, return_capacity: ReturnCapacity) -> Result<Vec<u8>, ApiError> {
        if let Some(error) = self.failed.filter(|_| self.succeeded == 0) {
            return Err(backend_error(error));
        }
        let mut out = Vec::with_capacity(self.bytes + 256);
        let mut output = Object::open(&mut out);
        return_capacity.write_list(&mut output, &self.units);
        let mut responses = Object::open(output.key("Responses"));
        for (table, items) in &self.responses {
            responses.key(table).extend_from_slice(items);
        }
        responses.close();
        let mut unprocessed = Object::open(output.key("UnprocessedKeys"));
        for (table, keys) in &self.unprocessed {
            unprocessed.key(table).extend_from_slice(keys);
        }
        unprocessed.close();
        output.close();
        Ok(out)
    }
}

impl TableRead {
    /// Encodes the `UnprocessedKeys` entry of this table.
    fn encode_unprocessed(&self, keys: &[&Key]) -> Vec<u8> {
        let mut out = Vec::new();
        let mut object = Object::open(&mut out);
        if !self.retry_parameters.attributes.is_empty() {
            let mut list = Array::open(object.key("AttributesToGet"));
            for name in &self.retry_parameters.attributes {
                meridian_wire::json::string(list.element(), name);
            }
            list.close();
        }
        if self.consistency == Consistency::Strong {
            object.flag("ConsistentRead", true);
        }
        if !self.retry_parameters.names.is_empty() {
            let mut names = Object::open(object.key("ExpressionAttributeNames"));
            for (key, name) in &self.retry_parameters.names {
                names.text(key, name);
            }
            names.close();
        }
        let mut list = Array::open(object.key("Keys"));
        for key in keys {
            write_item(list.element(), &key.to_item(&self.table.definition.key));
        }
        list.close();
        if let Some(projection) = &self.retry_parameters.projection {
            object.text("ProjectionExpression", projection);
        }
        object.close();
        out
    }
}

#[cfg(test)]
mod tests {
    use meridian_wire::{Operation, read_request};

    use super::*;
    use crate::tests::table;

    const MAKE: &str = r#"{"TableName":"batches","BillingMode":"PAY_PER_REQUEST",
        "KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
        "AttributeDefinitions":[{"AttributeName":"a","AttributeType":"S"}]}"#;

    #[test]
    fn keys_that_cannot_be_read_are_unprocessed() {
        for name in ["batches", "arn:aws:dynamodb:eu-test-1:000000000000:table/batches"] {
            let body = format!(
                r##"{{"RequestItems":{{"{name}":{{"Keys":[{{"a":{{"S":"x"}}}},{{"a":{{"S":"y"}}}}],
                    "ConsistentRead":true,"ProjectionExpression":"#a",
                    "ExpressionAttributeNames":{{"#a":"a"}}}}}}}}"##
            );
            let mut fields = read_request(Operation::BatchGetItem, body.as_bytes()).unwrap();
            let return_capacity = ReturnCapacity::take(&mut fields);
            let read = take_requests(&mut fields).unwrap().remove(0).bind(table(MAKE)).unwrap();
            let item = Item::from([("a".to_owned(), read.keys[1].partition.clone())]);
            let item = Some(meridian_model::LazyItem::Decoded(item));
            let found = vec![Err(BackendError::Timeout), Ok(GetOutcome { item, bytes: 2 })];
            let encoded = encode_response(return_capacity, &[read], vec![found]).unwrap();
            let expected = format!(
                r#"{{"Responses":{{"{name}":[{{"a":{{"S":"y"}}}}]}},"UnprocessedKeys":{{"{name}":{{"#
            ) + r##""ConsistentRead":true,"ExpressionAttributeNames":{"#a":"a"},"##
                + r##""Keys":[{"a":{"S":"x"}}],"ProjectionExpression":"#a"}}}"##;
            assert_eq!(String::from_utf8(encoded), Ok(expected));
        }
    }
}
