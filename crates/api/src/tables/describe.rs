//! TableDescription: a table as the API shows it.
//!
//! As in DynamoDB, attribute definitions and included attributes are sorted by name, while indexes
//! and key schemas keep the order in which they were specified.
//!
//! Tested by the golden transcripts of the table operations.

pub mod replicas;
pub mod vector_indexes;

use std::collections::BTreeSet;

use meridian_control::change_history::decreases_today;
use meridian_control::key_name;
use meridian_control::region::TableRecord;
use meridian_control::table::{
    BillingMode, Encryption, GlobalIndexDefinition, IndexStatus, OnDemandMaximum, StreamView,
    TableClass, TableStatus, Throughput,
};
use meridian_model::key::partition_hash;
use meridian_model::{AttributeValue, IndexProjection, KeyAttributes};
use meridian_wire::arn::{index_arn, key_arn, stream_arn, table_arn};
use meridian_wire::json::{Array, Object, string};

use crate::backend::TableSize;
use crate::request::context::RequestContext;
use crate::tables::pending_changes::{self, PendingChanges};
use crate::tables::settings;

/// The alias of the AWS managed key.
pub const AWS_MANAGED_KEY: &str = "alias/aws/dynamodb";

/// Returns a response with a table description under the name `member`.
pub fn encode_response(
    member: &str,
    context: &RequestContext,
    table: &TableRecord,
    size: TableSize,
) -> Vec<u8> {
    wrap_description(member, context, table, size, &PendingChanges::default())
}

/// Returns the DescribeTable response. The encryption is shown as `UPDATING` while a node lacks the key.
pub fn describe_response(
    context: &RequestContext,
    table: &TableRecord,
    size: TableSize,
    awaits_key: bool,
) -> Vec<u8> {
    let pending = PendingChanges { encryption: awaits_key, ..PendingChanges::default() };
    wrap_description("Table", context, table, size, &pending)
}

/// Returns the UpdateTable response, given the table before and after the change.
pub fn update_response(
    context: &RequestContext,
    before: &TableRecord,
    after: &TableRecord,
    size: TableSize,
) -> Vec<u8> {
    let (table, pending) = pending_changes::table_for_response(before, after);
    wrap_description("TableDescription", context, &table, size, &pending)
}

fn wrap_description(
    member: &str,
    context: &RequestContext,
    table: &TableRecord,
    size: TableSize,
    pending: &PendingChanges,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(1024);
    let mut object = Object::open(&mut out);
    write(object.key(member), context, table, size, Some(pending));
    object.close();
    out
}

/// Returns the DeleteTable response. As in DynamoDB, it omits the key schema, attribute definitions, creation time and
/// global indexes.
pub fn delete_response(context: &RequestContext, table: &TableRecord, size: TableSize) -> Vec<u8> {
    let mut out = Vec::with_capacity(1024);
    let mut object = Object::open(&mut out);
    write(object.key("TableDescription"), context, table, size, None);
    object.close();
    out
}

/// Writes a table description. If `full` is `None`, writes the shorter form for DeleteTable.
fn write(
    out: &mut Vec<u8>,
    context: &RequestContext,
    stored: &TableRecord,
    size: TableSize,
    full: Option<&PendingChanges>,
) {
    let table = &stored.in_region(&context.region);
    let no_changes = PendingChanges::default();
    let pending = full.unwrap_or(&no_changes);
    let mut object = Object::open(out);
    if full.is_some() {
        write_keys(&mut object, table);
    }
    write_billing(&mut object, table, size.at_ms, pending);
    if full.is_some() {
        object.seconds("CreationDateTime", table.created_ms);
    }
    object.flag("DeletionProtectionEnabled", table.definition.deletion_protection);
    replicas::write(&mut object, context, stored);
    if full.is_some() {
        write_global_indexes(&mut object, context, table, &size, pending);
    }
    object.number("ItemCount", size.table.items);
    on_demand_changed(&mut object, table.definition.on_demand, pending.dropped);
    if pending.encryption {
        encryption_updating(&mut object, context, table.definition.encryption.as_ref());
    } else {
        write_encryption(&mut object, context, table.definition.encryption.as_ref());
    }
    write_stream(&mut object, context, table);
    write_local_indexes(&mut object, context, table, &size);
    write_restore_summary(&mut object, table, size.at_ms);
    object.text("TableArn", &table_arn(&context.region, &table.name));
    if let Some(class) = table.definition.class {
        let mut summary = Object::open(object.key("TableClassSummary"));
        summary.text("TableClass", class_name(class));
        summary.close();
    }
    object.text("TableId", &uuid_of(table.id.0));
    object.text("TableName", &table.name);
    object.number("TableSizeBytes", size.table.bytes);
    object.text("TableStatus", status_name(replicas::table_status(context, table)));
    if full.is_some() {
        vector_indexes::write(&mut object, context, table, &size);
    }
    let definition = &table.definition;
    let is_active = table.status == TableStatus::Active && !pending.warm;
    write_warm(
        &mut object,
        definition.warm,
        definition.billing,
        definition.throughput,
        table.status,
        is_active,
    );
    object.close();
}

/// Writes `RestoreSummary`. As in DynamoDB, it is present only while the restore is in progress.
fn write_restore_summary(object: &mut Object<'_>, table: &TableRecord, now_ms: u64) {
    let Some(restore) = &table.restore else { return };
    match table.status {
        TableStatus::Creating => {}
        TableStatus::Active | TableStatus::Updating | TableStatus::Deleting => return,
    }
    let mut summary = Object::open(object.key("RestoreSummary"));
    summary.seconds("RestoreDateTime", restore.source.at_ms);
    summary.flag("RestoreInProgress", true);
    if let Some(backup) = &restore.source.backup_arn {
        summary.text("SourceBackupArn", backup);
    }
    summary.text("SourceTableArn", &restore.source.table_arn);
    // `RestoreProgress` is a Meridian extension, present once the progress is known.
    if let Some(restored) = restore.total_progress() {
        let mut progress = Object::open(summary.key("RestoreProgress"));
        progress.number("ItemCount", restored.items);
        if let Some(seconds) = restored.seconds_left(now_ms.saturating_sub(table.created_ms)) {
            progress.number("SecondsLeft", seconds);
        }
        progress.number("SizeBytes", restored.bytes);
        progress.number("TotalSizeBytes", restored.bytes_total);
        progress.close();
    }
    summary.close();
}

/// Writes `WarmThroughput`. A table that is being created has it only if the request specified it.
pub fn write_warm(
    object: &mut Object<'_>,
    specified: Option<Throughput>,
    billing: BillingMode,
    throughput: Option<Throughput>,
    table: TableStatus,
    is_active: bool,
) {
    if specified.is_none() && table == TableStatus::Creating {
        return;
    }
    let warm = settings::effective_warm(specified, billing, throughput);
    let mut json = Object::open(object.key("WarmThroughput"));
    json.number("ReadUnitsPerSecond", warm.read_units);
    json.text("Status", if is_active { "ACTIVE" } else { "UPDATING" });
    json.number("WriteUnitsPerSecond", warm.write_units);
    json.close();
}

/// A global index with its `IndexStatus` and `Backfilling`.
struct ListedIndex<'t> {
    definition: &'t GlobalIndexDefinition,
    status: IndexStatus,
    backfilling: Option<bool>,
}

impl<'t> ListedIndex<'t> {
    /// The indexes of one kind that exist, and those that are still to be created.
    fn all(table: &'t TableRecord, is_vector: bool) -> Vec<Self> {
        let known = table.indexes.iter().map(|it| (&it.definition, it.status, it.backfilling));
        let missing = table
            .definition
            .global_indexes
            .iter()
            .filter(|it| table.index(&it.index.name).is_none());
        let all = known.chain(missing.map(|it| (it, IndexStatus::Creating, false)));
        let listed = all.map(|(definition, status, backfilling)| {
            let is_online =
                status == IndexStatus::Creating && table.status != TableStatus::Creating;
            ListedIndex { definition, status, backfilling: is_online.then_some(backfilling) }
        });
        listed.filter(|it| it.definition.index.is_vector() == is_vector).collect()
    }

    fn write_state(
        &self,
        object: &mut Object<'_>,
        context: &RequestContext,
        table: &str,
        size: &TableSize,
    ) {
        let name = &self.definition.index.name;
        let size = size.indexes.get(name).copied().unwrap_or_default();
        if let Some(backfilling) = self.backfilling {
            object.flag("Backfilling", backfilling);
        }
        object.text("IndexArn", &index_arn(&context.region, table, name));
        object.text("IndexName", name).number("IndexSizeBytes", size.bytes);
        object.text("IndexStatus", index_status_name(self.status)).number("ItemCount", size.items);
    }
}

fn write_global_indexes(
    object: &mut Object<'_>,
    context: &RequestContext,
    table: &TableRecord,
    size: &TableSize,
    pending: &PendingChanges,
) {
    let all = ListedIndex::all(table, false);
    if all.is_empty() {
        return;
    }
    let now_ms = size.at_ms;
    let mut list = Array::open(object.key("GlobalSecondaryIndexes"));
    for listed in all {
        let ListedIndex { definition, status, .. } = listed;
        let index = &definition.index;
        let mut entry = Object::open(list.element());
        listed.write_state(&mut entry, context, &table.name, size);
        write_key_schema(&mut entry, &index.keys);
        let dropped = pending.dropped_of_indexes.get(&index.name).copied().unwrap_or_default();
        on_demand_changed(&mut entry, definition.on_demand, dropped);
        write_projection(&mut entry, &index.projection);
        let mut throughput = Object::open(entry.key("ProvisionedThroughput"));
        let record = table.index(&index.name);
        throughput_times(
            &mut throughput,
            record.and_then(|known| known.throughput_raised_ms),
            record.and_then(|known| known.throughput_lowered_ms),
        );
        let decreases = record.map_or(0, |known| {
            let count = known.throughput_decreases;
            let last = known.throughput_lowered_ms;
            decreases_today(count, last, now_ms)
        });
        throughput.number("NumberOfDecreasesToday", u64::from(decreases));
        throughput.number("ReadCapacityUnits", definition.throughput.map_or(0, |t| t.read_units));
        throughput.number("WriteCapacityUnits", definition.throughput.map_or(0, |t| t.write_units));
        throughput.close();
        let is_created = match status {
            IndexStatus::Active | IndexStatus::Updating => true,
            IndexStatus::Creating | IndexStatus::Deleting => false,
        };
        let is_warm = is_created && !pending.warm_indexes.contains(&index.name);
        write_warm(
            &mut entry,
            definition.warm,
            table.definition.billing,
            definition.throughput,
            table.status,
            is_warm,
        );
        entry.close();
    }
    list.close();
}

/// Writes `Projection`.
pub fn write_projection(object: &mut Object<'_>, specified: &IndexProjection) {
    let mut projection = Object::open(object.key("Projection"));
    if let IndexProjection::Include(names) = specified {
        let mut list = Array::open(projection.key("NonKeyAttributes"));
        let sorted: BTreeSet<&String> = names.iter().collect();
        sorted.into_iter().for_each(|name| string(list.element(), name));
        list.close();
    }
    projection.text("ProjectionType", projection_name(specified));
    projection.close();
}

fn write_local_indexes(
    object: &mut Object<'_>,
    context: &RequestContext,
    table: &TableRecord,
    size: &TableSize,
) {
    let definition = &table.definition;
    if definition.local_indexes.is_empty() {
        return;
    }
    let mut list = Array::open(object.key("LocalSecondaryIndexes"));
    for index in &definition.local_indexes {
        let mut entry = Object::open(list.element());
        entry.text("IndexArn", &index_arn(&context.region, &table.name, &index.name));
        let size = size.indexes.get(&index.name).copied().unwrap_or_default();
        entry.text("IndexName", &index.name).number("IndexSizeBytes", size.bytes);
        entry.number("ItemCount", size.items);
        write_key_schema(&mut entry, &(&index.schema(&definition.key)).into());
        write_projection(&mut entry, &index.projection);
        entry.close();
    }
    list.close();
}

fn projection_name(projection: &IndexProjection) -> &'static str {
    match projection {
        IndexProjection::All => "ALL",
        IndexProjection::KeysOnly => "KEYS_ONLY",
        IndexProjection::Include(_) => "INCLUDE",
    }
}

/// Writes `OnDemandThroughput` if a maximum is set.
pub fn write_on_demand(object: &mut Object<'_>, maximum: OnDemandMaximum) {
    on_demand_changed(object, maximum, OnDemandMaximum::default());
}

/// Writes `OnDemandThroughput`, with -1 for a maximum that the request removed.
fn on_demand_changed(object: &mut Object<'_>, maximum: OnDemandMaximum, dropped: OnDemandMaximum) {
    if maximum.is_none() && dropped.is_none() {
        return;
    }
    let mut json = Object::open(object.key("OnDemandThroughput"));
    for (name, units, dropped) in [
        ("MaxReadRequestUnits", maximum.read_units, dropped.read_units),
        ("MaxWriteRequestUnits", maximum.write_units, dropped.write_units),
    ] {
        match (units, dropped) {
            (Some(units), _) => drop(json.number(name, units)),
            (None, Some(_)) => json.key(name).extend_from_slice(b"-1"),
            (None, None) => {}
        }
    }
    json.close();
}

/// Writes `SSEDescription`. As in DynamoDB, it is omitted for a table with the AWS owned key.
pub fn write_encryption(
    object: &mut Object<'_>,
    context: &RequestContext,
    encryption: Option<&Encryption>,
) {
    let Some(encryption) = encryption else { return };
    let mut json = Object::open(object.key("SSEDescription"));
    json.text("KMSMasterKeyArn", &encryption_key(&context.region, encryption.key.as_deref()));
    json.text("SSEType", "KMS").text("Status", "ENABLED");
    json.close();
}

/// Whether a key is the AWS managed key.
pub fn is_aws_managed_key(specified: Option<&str>) -> bool {
    specified.is_none_or(|key| key.ends_with(AWS_MANAGED_KEY))
}

/// Writes `SSEDescription` for a table that had the given encryption and is being re-encrypted.
fn encryption_updating(
    object: &mut Object<'_>,
    context: &RequestContext,
    before: Option<&Encryption>,
) {
    let mut json = Object::open(object.key("SSEDescription"));
    if let Some(before) = before {
        json.text("KMSMasterKeyArn", &encryption_key(&context.region, before.key.as_deref()));
        json.text("SSEType", "KMS");
    }
    json.text("Status", "UPDATING");
    json.close();
}

/// The ARN of a table's encryption key. DynamoDB resolves an alias, including that of the AWS managed key, to a
/// regional key id. Here that id is derived from the region and the alias.
pub fn encryption_key(region: &str, specified: Option<&str>) -> String {
    let specified = specified.map(key_name::without_marker);
    let alias = |text: &str| text.starts_with("alias/") || text.contains(":alias/");
    match specified {
        Some(key) if !alias(key) => key_arn(region, key),
        Some(_) | None => {
            let named =
                specified.unwrap_or(AWS_MANAGED_KEY).rsplit("alias/").next().unwrap_or_default();
            let of_region = AttributeValue::S(format!("{region}/{named}"));
            key_arn(region, &uuid_of(partition_hash(&of_region)))
        }
    }
}

fn write_keys(object: &mut Object<'_>, table: &TableRecord) {
    let mut list = Array::open(object.key("AttributeDefinitions"));
    let mut attributes: Vec<_> = table.definition.attributes.iter().collect();
    attributes.sort_by(|entry, other| entry.name.cmp(&other.name));
    for attribute in attributes {
        let mut entry = Object::open(list.element());
        entry.text("AttributeName", &attribute.name).text("AttributeType", attribute.kind.name());
        entry.close();
    }
    list.close();
    write_key_schema(object, &(&table.definition.key).into());
}

/// Writes `KeySchema`.
pub fn write_key_schema(object: &mut Object<'_>, keys: &KeyAttributes) {
    let mut list = Array::open(object.key("KeySchema"));
    let partition = keys.partition.iter().map(|attribute| (attribute, "HASH"));
    let sort = keys.sort.iter().map(|attribute| (attribute, "RANGE"));
    for (attribute, kind) in partition.chain(sort) {
        let mut entry = Object::open(list.element());
        entry.text("AttributeName", &attribute.name).text("KeyType", kind);
        entry.close();
    }
    list.close();
}

/// Writes the billing mode and throughput. As in DynamoDB, a table that has always been provisioned has no
/// `BillingModeSummary`.
fn write_billing(
    object: &mut Object<'_>,
    table: &TableRecord,
    now_ms: u64,
    pending: &PendingChanges,
) {
    let definition = &table.definition;
    if definition.billing == BillingMode::PayPerRequest || table.pay_per_request_ms.is_some() {
        let mut summary = Object::open(object.key("BillingModeSummary"));
        summary.text("BillingMode", billing_name(definition.billing));
        let shows_time = table.status != TableStatus::Creating && !pending.is_update;
        if let Some(since) = table.pay_per_request_ms.filter(|_| shows_time) {
            summary.seconds("LastUpdateToPayPerRequestDateTime", since);
        }
        summary.close();
    }
    let mut throughput = Object::open(object.key("ProvisionedThroughput"));
    throughput_times(&mut throughput, table.throughput_raised_ms, table.throughput_lowered_ms);
    let count = table.throughput_decreases;
    let last = table.throughput_lowered_ms;
    let decreases = decreases_today(count, last, now_ms);
    throughput.number("NumberOfDecreasesToday", u64::from(decreases));
    throughput.number("ReadCapacityUnits", definition.throughput.map_or(0, |t| t.read_units));
    throughput.number("WriteCapacityUnits", definition.throughput.map_or(0, |t| t.write_units));
    throughput.close();
}

fn throughput_times(throughput: &mut Object<'_>, raised_ms: Option<u64>, lowered_ms: Option<u64>) {
    if let Some(raised) = raised_ms {
        throughput.seconds("LastIncreaseDateTime", raised);
    }
    if let Some(lowered) = lowered_ms {
        throughput.seconds("LastDecreaseDateTime", lowered);
    }
}

fn write_stream(object: &mut Object<'_>, context: &RequestContext, table: &TableRecord) {
    if let Some(label) = table.stream_label() {
        object.text("LatestStreamArn", &stream_arn(&context.region, &table.name, &label));
        object.text("LatestStreamLabel", &label);
    }
    if let Some(view) = table.definition.stream {
        let mut specification = Object::open(object.key("StreamSpecification"));
        specification.flag("StreamEnabled", true).text("StreamViewType", view_name(view));
        specification.close();
    }
}

/// Names a billing mode.
pub fn billing_name(mode: BillingMode) -> &'static str {
    match mode {
        BillingMode::Provisioned => "PROVISIONED",
        BillingMode::PayPerRequest => "PAY_PER_REQUEST",
    }
}

/// Names a stream view.
pub fn view_name(view: StreamView) -> &'static str {
    match view {
        StreamView::KeysOnly => "KEYS_ONLY",
        StreamView::NewImage => "NEW_IMAGE",
        StreamView::OldImage => "OLD_IMAGE",
        StreamView::NewAndOldImages => "NEW_AND_OLD_IMAGES",
    }
}

pub fn class_name(class: TableClass) -> &'static str {
    match class {
        TableClass::Standard => "STANDARD",
        TableClass::StandardInfrequentAccess => "STANDARD_INFREQUENT_ACCESS",
    }
}

pub fn status_name(status: TableStatus) -> &'static str {
    match status {
        TableStatus::Creating => "CREATING",
        TableStatus::Active => "ACTIVE",
        TableStatus::Updating => "UPDATING",
        TableStatus::Deleting => "DELETING",
    }
}

/// Names the status of an index.
pub fn index_status_name(status: IndexStatus) -> &'static str {
    match status {
        IndexStatus::Creating => "CREATING",
        IndexStatus::Active => "ACTIVE",
        IndexStatus::Updating => "UPDATING",
        IndexStatus::Deleting => "DELETING",
    }
}

/// Formats a number as a UUID, which clients expect for a `TableId` or a key id.
pub fn uuid_of(id: u64) -> String {
    let high = scramble(id);
    let low = scramble(high ^ id);
    format!(
        "{:08x}-{:04x}-4{:03x}-8{:03x}-{:012x}",
        high >> 32,
        (high >> 16) & 0xffff,
        high & 0xfff,
        low >> 52,
        low & 0xffff_ffff_ffff,
    )
}

/// The finaliser of SplitMix64.
fn scramble(id: u64) -> u64 {
    let a = id.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let b = (a ^ (a >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let c = (b ^ (b >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    c ^ (c >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_is_shown_as_the_key_behind_it() {
        let own = encryption_key("eu-west-1", None);
        let id = own.strip_prefix("arn:aws:kms:eu-west-1:000000000000:key/").expect("a key");
        assert_eq!(id.split('-').map(str::len).collect::<Vec<_>>(), [8, 4, 4, 4, 12]);
        assert_eq!(encryption_key("eu-west-1", Some("alias/aws/dynamodb")), own);
        let other = encryption_key("eu-west-1", Some("alias/mine"));
        let elsewhere = encryption_key("us-east-1", None);
        assert!(other != own && elsewhere != own, "{other} {elsewhere}");
        assert!(encryption_key("x", Some("12-34")).ends_with(":key/12-34"));
    }
}
