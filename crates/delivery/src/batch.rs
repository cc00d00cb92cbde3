//! Reads changes into a batch of encoded records.
//!
//! # Invariants
//!
//! - A change is skipped as belonging to no stream only according to a catalog that was confirmed after its commit.
//! - Every batch confirms the leadership, so a deposed leader begins no further call. For a strong partition, the
//!   replica that delivers for this region instead stops when its appointment expires, because a confirmation would
//!   cost each batch a round trip between regions.
//!
//! Tested by `cluster_tests/delivery` of `meridian-node`.

use super::backfill::Backfill;
use super::destination::CallError;
use super::filter::Pattern;
use super::kinesis_binary;
use super::subscription::Subscription;
use meridian_api::streams::records::{Record, digest};
use meridian_api::streams::{Stream, StreamChange};
use meridian_base::limits::is_long_work;
use meridian_base::{Cause, PartitionId, Position};
use meridian_control::region::{Backlog, RegionState, TableRecord};
use meridian_partition::ChangeLogGap;
use meridian_partition::ChangeRecord;
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use meridian_wire::json::{self, Array, Object};
use std::sync::Arc;

/// The size limit of a batch. It is below Lambda's 6 MiB for an invocation and, in Base64, the 5 MiB of PutRecords.
pub(super) const BYTES_MAX: usize = 6_000_000;
const KINESIS_RECORD_BYTES_MAX: usize = 1_000_000;
/// A batch is closed after this many reads, so that a selective filter does not prevent checkpoints.
const READS_MAX: usize = 32;
const READ_RECORDS_MIN: usize = 16;
const READ_RECORDS_MAX: usize = 1000;

pub(super) struct Entry {
    pub position: Position,
    pub commit_ms: u64,
    /// None for Kinesis.
    pub stream: Option<Stream>,
    /// The record's sequence number; empty for Kinesis.
    pub number: String,
    /// An element of the request's `Records`; none if the record is too large to be sent.
    pub json: Option<Vec<u8>>,
}

impl Entry {
    /// The position just before this entry.
    pub fn previous_position(&self) -> Position {
        Position(self.position.0.saturating_sub(1))
    }
}

/// Writes the member `Records`.
pub(super) fn write_records(request: &mut Object<'_>, entries: &[Entry]) {
    let mut records = Array::open(request.key("Records"));
    entries
        .iter()
        .flat_map(|it| &it.json)
        .for_each(|json| records.element().extend_from_slice(json));
    records.close();
}

#[derive(Default)]
pub(super) struct Batch {
    pub entries: Vec<Entry>,
    /// Every change up to this position either has an entry or is skipped.
    pub upto: Position,
    pub is_full: bool,
    bytes: usize,
    records_max: usize,
}

impl Batch {
    /// Reads the changes after `after`, up to `upto` at most.
    pub async fn read(
        node: &NodeContext,
        hosted: &HostedPartition,
        subscription: &Subscription,
        after: Position,
        upto: Position,
        records_max: usize,
        double_base64: bool,
    ) -> Result<Batch, String> {
        let filters = subscription.settings.filters.iter().map(|text| Pattern::parse(text));
        let filters = filters.collect::<Result<Vec<_>, _>>()?;
        let records_max = records_max.min(subscription.settings.batch_size as usize);
        let limit = records_max.clamp(READ_RECORDS_MIN, READ_RECORDS_MAX);
        let mut batch = Batch { upto: after, records_max, ..Batch::default() };
        if hosted.strong.is_none() {
            hosted.barrier.pass().await.map_err(|it| it.to_string())?;
        }
        for _ in 0..READS_MAX {
            // Unlike `read_after`, this read is subject to admission control, and ends at the stream's cursor.
            let read =
                hosted.applied_changes(batch.upto, limit).await.map_err(|it| it.to_string())?;
            let mut records = read.records;
            ChangeLogGap::check(&mut records, batch.upto, read.kept_after)
                .map_err(|it| it.to_string())?;
            records.retain(|record| record.position <= upto);
            if records.is_empty() {
                return Err(format!("the replica has no changes after position {}", batch.upto));
            }
            let table_in = |state: &RegionState| {
                let table = state
                    .table_by_id(hosted.spec.table)
                    .and_then(|it| state.tables().get(&it.name));
                table.map(|it| it.arc()).ok_or("the table has been deleted")
            };
            let mut table = table_in(&node.control.region_state())?;
            if subscription.kinesis.is_none()
                && records.iter().any(|it| stream_of(&table, it).is_none())
            {
                table = table_in(
                    &*node
                        .confirmed_region_state()
                        .await
                        .ok_or("the region group has no leader")?,
                )?;
            }
            let backfill = Backfill::of(node, &table, subscription)?;
            if let Some(Backlog { name, succeeded_ms, .. }) = subscription.backlog.clone() {
                table = Arc::new(TableRecord { name, succeeded_ms, ..TableRecord::clone(&table) });
            } else if table.name != subscription.table {
                return Err("the table has been swapped".to_owned());
            }
            let region = &node.options.region;
            let partition = hosted.spec.partition;
            let witness = table.strong().and_then(|it| it.witness.as_ref()).and_then(|it| {
                node.control.global_state().regions().get(&it.region).map(|it| it.id.number)
            });
            let encoder = Encoder {
                region,
                partition,
                table,
                subscription,
                backfill,
                witness,
                filters: &filters,
                double_base64,
            };
            let bytes =
                records.iter().flat_map(|it| it.old.iter().chain(&it.new)).map(|it| it.len()).sum();
            let mut extend = || batch.extend(&encoder, &records);
            (if is_long_work(records.len(), bytes) {
                rt::long_work::run(extend).await
            } else {
                extend()
            })?;
            if batch.is_full || batch.upto >= upto {
                return Ok(batch);
            }
        }
        Ok(Batch { is_full: true, ..batch })
    }

    fn extend(&mut self, encoder: &Encoder<'_>, records: &[ChangeRecord]) -> Result<(), String> {
        for record in records {
            if let Some(entry) = encoder.encode(record)? {
                // A record that cannot be sent gets a batch of its own.
                self.bytes += entry.json.as_ref().map_or(BYTES_MAX, Vec::len);
                if self.bytes > BYTES_MAX && !self.entries.is_empty() {
                    self.is_full = true;
                    break;
                }
                self.entries.push(entry);
            }
            self.upto = record.position;
            if self.entries.len() >= self.records_max {
                self.is_full = true;
                break;
            }
        }
        Ok(())
    }
}

fn stream_of(table: &Arc<TableRecord>, record: &ChangeRecord) -> Option<Stream> {
    let covering = Stream::all_of(table).filter(|stream| stream.covers(record.commit_ms)).last();
    // A strong table's replica also delivers the undelivered changes of the table replica that it replaced.
    let is_inherited = table.strong().is_some() && table.succeeded_ms > Some(record.commit_ms);
    covering.or_else(|| Stream::all_of(table).next().filter(|_| is_inherited))
}

struct Encoder<'a> {
    region: &'a str,
    partition: PartitionId,
    table: Arc<TableRecord>,
    subscription: &'a Subscription,
    backfill: Option<Backfill>,
    /// The number of the witness region, if the table is strong and has one.
    witness: Option<u16>,
    filters: &'a [Pattern],
    double_base64: bool,
}

impl Encoder<'_> {
    /// Whether this region is the origin of a change. All regions of a strong table have the same records, so each
    /// belongs to the region of the leader that wrote it.
    fn originated_here(&self, record: &ChangeRecord) -> bool {
        let writer = record.version.region.number;
        record.cause != Cause::Replicated
            && self.table.strong().is_none_or(|strong| match self.witness {
                // A witness has no stream, but can complete a transaction while it leads.
                Some(witness) if witness == writer => strong.home == self.region,
                _ => writer == self.subscription.key.region,
            })
    }

    /// Returns `None` for a change that the subscription skips.
    fn encode(&self, stored: &ChangeRecord) -> Result<Option<Entry>, String> {
        let ChangeRecord { position, commit_ms, .. } = *stored;
        let is_missed = self.backfill.as_ref().and_then(|backfill| backfill.is_missed(stored));
        let is_wanted = is_missed
            .unwrap_or(!self.subscription.skips_replicated || self.originated_here(stored));
        if commit_ms < self.subscription.since_ms || !is_wanted {
            return Ok(None);
        }
        let mut change = StreamChange::decode(stored).ok_or("a change record is damaged")?;
        if is_missed.is_some() && change.old.is_none() && change.new.is_none() {
            // The item was deleted before this replica could receive it, so only its key is known.
            let schema = &self.table.definition.key;
            change.old = Some(
                schema.decode_key(&stored.key).map_err(|error| error.to_string())?.to_item(schema),
            );
        }
        if change.old == change.new {
            return Ok(None);
        }
        let record = Record { region: self.region, partition: self.partition, change: &change };
        let mut json = Vec::new();
        if let Some(kinesis) = &self.subscription.kinesis {
            record.write_kinesis(&mut json, &self.table, kinesis.precision);
            if self.double_base64 {
                json = kinesis_binary::encode_again(&json).map_err(|error| error.to_string())?;
            }
            let json =
                (json.len() <= KINESIS_RECORD_BYTES_MAX).then(|| kinesis_entry(&stored.key, &json));
            return Ok(Some(Entry {
                position,
                commit_ms,
                stream: None,
                number: String::new(),
                json,
            }));
        }
        let Some(stream) = stream_of(&self.table, stored) else { return Ok(None) };
        let number = record.event_number(&stream);
        record.write_event(&mut json, &stream, &number);
        if !self.filters.is_empty() {
            let event = serde_json::from_slice(&json).map_err(|error| error.to_string())?;
            if !self.filters.iter().any(|pattern| pattern.matches(&event)) {
                return Ok(None);
            }
        }
        Ok(Some(Entry { position, commit_ms, stream: Some(stream), number, json: Some(json) }))
    }
}

fn kinesis_entry(key: &[u8], data: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut entry = Object::open(&mut out);
    json::base64(entry.key("Data"), data);
    entry.text("PartitionKey", &digest(key).to_uppercase());
    entry.close();
    out
}

/// A call that did not deliver all of its entries.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DeliveryFailure {
    /// The index of the first entry that must be sent again.
    pub first: usize,
    pub error: CallError,
}

impl From<CallError> for DeliveryFailure {
    fn from(error: CallError) -> Self {
        DeliveryFailure { first: 0, error }
    }
}
