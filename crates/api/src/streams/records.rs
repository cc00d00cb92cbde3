//! The JSON of a change: in a response of GetRecords, in an event of a trigger, and in a Kinesis record.
//!
//! Tested by `streams.txt`, and by `cluster_tests/delivery` of `meridian-node`.

use super::{Stream, StreamChange};
use crate::tables::describe::view_name;
use meridian_base::{Cause, PartitionId};
use meridian_control::region::{Precision, TableRecord};
use meridian_control::table::StreamView;
use meridian_model::{Item, KeySchema, item_bytes};
use meridian_wire::arn::stream_arn;
use meridian_wire::json::Object;
use meridian_wire::write_item;
use xxhash_rust::xxh64::xxh64;

/// The names of the principal and its type in `userIdentity`.
const API_IDENTITY: [&str; 2] = ["PrincipalId", "Type"];
const EVENT_IDENTITY: [&str; 2] = ["principalId", "type"];

pub struct Record<'a> {
    pub region: &'a str,
    pub partition: PartitionId,
    pub change: &'a StreamChange,
}

pub(crate) fn precision_name(precision: Precision) -> &'static str {
    match precision {
        Precision::Millisecond => "MILLISECOND",
        Precision::Microsecond => "MICROSECOND",
    }
}

/// Hashes bytes into 32 hexadecimal digits.
pub fn digest(bytes: &[u8]) -> String {
    format!("{:016x}{:016x}", xxh64(bytes, 0), xxh64(bytes, 1))
}

/// The digest in the form of a UUID.
pub fn uuid(bytes: &[u8]) -> String {
    let digits = digest(bytes);
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]).join("-")
}

impl Record<'_> {
    pub(crate) fn write(&self, out: &mut Vec<u8>, stream: &Stream) {
        let mut record = Object::open(out);
        self.write_stream_members(&mut record, stream, "", None);
        self.write_identity(&mut record, API_IDENTITY);
        record.close();
    }

    /// The sequence number of the record in an event. It increases for each item, even when a table is succeeded by
    /// another with the same name.
    pub fn event_number(&self, stream: &Stream) -> String {
        let StreamChange { position, commit_ms, .. } = *self.change;
        let shard = stream.shard_at(self.partition, commit_ms);
        match stream.table.succeeded_ms {
            Some(since_ms) => shard.successor_number(commit_ms.max(since_ms), position),
            None => shard.sequence_number(position),
        }
    }

    /// Writes an element of `Records` in Lambda's event.
    pub fn write_event(&self, out: &mut Vec<u8>, stream: &Stream, number: &str) {
        let mut record = Object::open(out);
        // One handler can receive the records of several regions, whose sequence numbers may be equal.
        self.write_stream_members(&mut record, stream, self.region, Some(number));
        record.text(
            "eventSourceARN",
            &stream_arn(self.region, &stream.table.name, &stream.record.label()),
        );
        self.write_identity(&mut record, EVENT_IDENTITY);
        record.close();
    }

    pub fn write_kinesis(
        &self,
        out: &mut Vec<u8>,
        table: &TableRecord,
        precision: Option<Precision>,
    ) {
        let StreamChange { position, commit_ms, cause, .. } = *self.change;
        let mut id = format!("{}:{}:{}:{position}", self.region, table.id, self.partition);
        if table.succeeded_ms.is_some() {
            // A rebuilt region uses the same partition ids and positions again.
            id = format!("{id}:{}", table.created_ms);
        }
        let mut record = Object::open(out);
        record
            .text("awsRegion", self.region)
            .text("eventID", &uuid(id.as_bytes()))
            .text("eventName", self.event_name());
        self.write_identity(&mut record, EVENT_IDENTITY);
        if cause != Cause::Ttl {
            record.key("userIdentity").extend_from_slice(b"null");
        }
        record.text("recordFormat", "application/json").text("tableName", &table.name);
        let mut inner = Object::open(record.key("dynamodb"));
        let units_per_ms = if precision == Some(Precision::Microsecond) { 1000 } else { 1 };
        inner.number("ApproximateCreationDateTime", commit_ms.saturating_mul(units_per_ms));
        let bytes = self.write_images(&mut inner, table, StreamView::NewAndOldImages);
        inner.number("SizeBytes", bytes);
        if let Some(precision) = precision {
            inner.text("ApproximateCreationDateTimePrecision", precision_name(precision));
        }
        inner.close();
        record.text("eventSource", "aws:dynamodb");
        record.close();
    }

    fn write_stream_members(
        &self,
        record: &mut Object<'_>,
        stream: &Stream,
        id_scope: &str,
        event_number: Option<&str>,
    ) {
        let StreamChange { position, commit_ms, .. } = *self.change;
        let number = stream.shard_at(self.partition, commit_ms).sequence_number(position);
        record.text("awsRegion", self.region);
        let mut inner = Object::open(record.key("dynamodb"));
        // DynamoDB also truncates it to seconds.
        inner.number("ApproximateCreationDateTime", commit_ms / 1000);
        let bytes = self.write_images(&mut inner, &stream.table, stream.record.view);
        inner.text("SequenceNumber", event_number.unwrap_or(&number)).number("SizeBytes", bytes);
        inner.text("StreamViewType", view_name(stream.record.view));
        inner.close();
        let id = format!("{id_scope}{}:{}:{number}", stream.table.id.0, stream.record.on_ms);
        record.text("eventID", &digest(id.as_bytes())).text("eventName", self.event_name());
        record.text("eventSource", "aws:dynamodb").text("eventVersion", "1.1");
    }

    /// Writes the keys and the images of a view, and returns their size.
    fn write_images(&self, out: &mut Object<'_>, table: &TableRecord, view: StreamView) -> u64 {
        let keys = keys_of(&table.definition.key, self.change);
        let (old, new) = images_of(view, self.change);
        let mut bytes = 0;
        for (name, item) in [("Keys", Some(&keys)), ("NewImage", new), ("OldImage", old)] {
            if let Some(item) = item {
                write_item(out.key(name), item);
                bytes += item_bytes(item) as u64;
            }
        }
        bytes
    }

    fn write_identity(&self, record: &mut Object<'_>, [principal, kind]: [&str; 2]) {
        if self.change.cause == Cause::Ttl {
            let mut identity = Object::open(record.key("userIdentity"));
            identity.text(principal, "dynamodb.amazonaws.com").text(kind, "Service");
            identity.close();
        }
    }

    fn event_name(&self) -> &'static str {
        match (&self.change.old, &self.change.new) {
            (None, _) => "INSERT",
            (Some(_), Some(_)) => "MODIFY",
            (Some(_), None) => "REMOVE",
        }
    }
}

fn keys_of(schema: &KeySchema, change: &StreamChange) -> Item {
    let item = change.new.as_ref().or(change.old.as_ref());
    let key = |name: &str| item.and_then(|item| item.get_key_value(name));
    let found = schema.attributes().filter_map(|attribute| key(&attribute.name));
    found.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The images that a view shows, the old one first.
fn images_of(view: StreamView, change: &StreamChange) -> (Option<&Item>, Option<&Item>) {
    let old = change.old.as_ref();
    let new = change.new.as_ref();
    match view {
        StreamView::KeysOnly => (None, None),
        StreamView::NewImage => (None, new),
        StreamView::OldImage => (old, None),
        StreamView::NewAndOldImages => (old, new),
    }
}
