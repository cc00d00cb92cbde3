//! Backups as the API shows them, and how they are found by their ARN.
//!
//! As in DynamoDB, the region and table in a backup ARN are ignored, and the response echoes the
//! ARN from the request. A backup from before a rebuild needs its table's name, by which the request was authorized.
//!
//! Tested by `api_tests/backups.rs` and `backups.txt`. The error messages are DynamoDB's.

use meridian_control::region::{BackupAddress, BackupKind, BackupRecord};
use meridian_control::table::{BillingMode, TableDefinition};
use meridian_wire::ApiError;
use meridian_wire::arn::{Arn, table_arn};
use meridian_wire::json::{Array, Object};

use crate::backend::Backend;
use crate::backups::point_in_time::EarlierBackup;
use crate::errors::{backend_error, validation_error};
use crate::import_export::jobs::{access_denied_error, check_account};
use crate::request::context::RequestContext;
use crate::tables::describe;

/// How much later than its request the point in time of a shared backup can be.
const POINT_DELAY_MS_MAX: u64 = 60_000;

/// The ARN of a backup.
pub fn backup_arn(context: &RequestContext, backup: &BackupRecord) -> String {
    format!("{}/backup/{}", table_arn(&context.region, &backup.table_name), backup.label())
}

/// Reads the label out of the ARN of a backup.
pub fn parse_label(arn: &str) -> Result<&str, ApiError> {
    let arn = Arn::parse(arn).ok_or_else(|| validation_error("Invalid Backup ARN"))?;
    if arn.partition != "aws" || arn.service != "dynamodb" {
        return Err(validation_error("BackupArn is not valid"));
    }
    let label = match *arn.resource.split('/').collect::<Vec<_>>().as_slice() {
        ["table", _, "backup", label] if !label.is_empty() => label,
        _ => return Err(validation_error("Invalid Backup ARN")),
    };
    if arn.region.is_empty() {
        return Err(access_denied_error());
    }
    check_account(&arn)?;
    Ok(label)
}

pub struct FoundBackup {
    pub backup: BackupRecord,
    /// Set if the region made it before it was rebuilt.
    pub earlier: Option<BackupAddress>,
    /// See [`EarlierBackup::is_label_exact`].
    pub is_label_exact: bool,
}

/// Finds a backup by its ARN.
pub async fn find(backend: &dyn Backend, arn: &str) -> Result<FoundBackup, ApiError> {
    let label = parse_label(arn)?;
    if let Some(backup) = backend.backups().into_iter().find(|backup| backup.label() == label) {
        return Ok(FoundBackup { backup, earlier: None, is_label_exact: true });
    }
    let table = arn.split('/').nth(1).unwrap_or_default();
    let earlier = backend.earlier_backups().await.map_err(backend_error)?;
    let found =
        earlier.into_iter().find(|it| it.record.table_name == table && has_label(it, label));
    let found = found.ok_or_else(|| not_found_error(arn))?;
    let EarlierBackup { address, record, is_label_exact } = found;
    Ok(FoundBackup { backup: record, earlier: Some(address), is_label_exact })
}

fn has_label(backup: &EarlierBackup, label: &str) -> bool {
    let own = backup.record.label();
    own == label || !backup.is_label_exact && shortly_precedes(label, &own)
}

/// Whether two labels have the same backup number, and the first has the same or a slightly earlier time.
pub fn shortly_precedes(label: &str, other: &str) -> bool {
    let Some((time, suffix)) = label.split_once('-') else { return false };
    let Some((other_time, other_suffix)) = other.split_once('-') else { return false };
    let Ok(ms) = time.parse::<u64>() else { return false };
    let Ok(other_ms) = other_time.parse::<u64>() else { return false };
    suffix == other_suffix && other_ms.checked_sub(ms).is_some_and(|it| it <= POINT_DELAY_MS_MAX)
}

/// The error for an unknown backup.
pub fn not_found_error(arn: &str) -> ApiError {
    ApiError::BackupNotFound(format!("Backup not found: {arn}"))
}

fn kind_name(kind: BackupKind) -> &'static str {
    match kind {
        BackupKind::User => "USER",
        BackupKind::System => "SYSTEM",
    }
}

pub fn status_name(backup: &BackupRecord) -> &'static str {
    if backup.is_available() { "AVAILABLE" } else { "CREATING" }
}

/// Writes the members that every description of a backup has.
pub fn write_details(object: &mut Object<'_>, backup: &BackupRecord, arn: &str, status: &str) {
    object.text("BackupArn", arn);
    object.seconds("BackupCreationDateTime", backup.created_ms);
    if let Some(expires_ms) = backup.expires_ms {
        object.seconds("BackupExpiryDateTime", expires_ms);
    }
    object.text("BackupName", &backup.name).number("BackupSizeBytes", backup.bytes);
    object.text("BackupStatus", status).text("BackupType", kind_name(backup.kind));
}

/// Returns a response with its `BackupDescription`.
pub fn encode_response(
    context: &RequestContext,
    backup: &BackupRecord,
    arn: &str,
    status: &str,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(1024);
    let mut response = Object::open(&mut out);
    let mut description = Object::open(response.key("BackupDescription"));
    let mut json = Object::open(description.key("BackupDetails"));
    write_details(&mut json, backup, arn, status);
    json.close();
    let definition = backup.definition.in_region(&context.region);
    write_source_table(&mut description, context, backup, &definition);
    let mut json = Object::open(description.key("SourceTableFeatureDetails"));
    // As in DynamoDB, a system backup omits the features of its deleted table.
    if backup.kind == BackupKind::User {
        write_features(&mut json, context, &definition);
    }
    json.close();
    description.close();
    response.close();
    out
}

fn write_source_table(
    object: &mut Object<'_>,
    context: &RequestContext,
    backup: &BackupRecord,
    definition: &TableDefinition,
) {
    let mut json = Object::open(object.key("SourceTableDetails"));
    json.text("BillingMode", describe::billing_name(definition.billing));
    json.number("ItemCount", backup.items);
    describe::write_key_schema(&mut json, &(&definition.key).into());
    if definition.billing == BillingMode::PayPerRequest {
        describe::write_on_demand(&mut json, definition.on_demand);
    }
    let mut throughput = Object::open(json.key("ProvisionedThroughput"));
    throughput.number("ReadCapacityUnits", definition.throughput.map_or(0, |t| t.read_units));
    throughput.number("WriteCapacityUnits", definition.throughput.map_or(0, |t| t.write_units));
    throughput.close();
    json.text("TableArn", &table_arn(&context.region, &backup.table_name));
    json.seconds("TableCreationDateTime", backup.table_created_ms);
    json.text("TableId", &describe::uuid_of(backup.table.0));
    json.text("TableName", &backup.table_name).number("TableSizeBytes", backup.bytes);
    json.close();
}

fn write_features(object: &mut Object<'_>, context: &RequestContext, definition: &TableDefinition) {
    if definition.global_secondary_indexes().next().is_some() {
        let mut list = Array::open(object.key("GlobalSecondaryIndexes"));
        for entry in definition.global_secondary_indexes() {
            let mut json = Object::open(list.element());
            json.text("IndexName", &entry.index.name);
            describe::write_key_schema(&mut json, &entry.index.keys);
            describe::write_on_demand(&mut json, entry.on_demand);
            describe::write_projection(&mut json, &entry.index.projection);
            let mut throughput = Object::open(json.key("ProvisionedThroughput"));
            throughput.number("ReadCapacityUnits", entry.throughput.map_or(0, |t| t.read_units));
            throughput.number("WriteCapacityUnits", entry.throughput.map_or(0, |t| t.write_units));
            throughput.close();
            json.close();
        }
        list.close();
    }
    if !definition.local_indexes.is_empty() {
        let mut list = Array::open(object.key("LocalSecondaryIndexes"));
        for index in &definition.local_indexes {
            let mut json = Object::open(list.element());
            json.text("IndexName", &index.name);
            describe::write_key_schema(&mut json, &(&index.schema(&definition.key)).into());
            describe::write_projection(&mut json, &index.projection);
            json.close();
        }
        list.close();
    }
    describe::write_encryption(object, context, definition.encryption.as_ref());
    if let Some(view) = definition.stream {
        let mut json = Object::open(object.key("StreamDescription"));
        json.flag("StreamEnabled", true).text("StreamViewType", describe::view_name(view));
        json.close();
    }
    if let Some(attribute) = &definition.ttl {
        let mut json = Object::open(object.key("TimeToLiveDescription"));
        json.text("AttributeName", attribute).text("TimeToLiveStatus", "ENABLED");
        json.close();
    }
    describe::vector_indexes::write_definitions(object, definition);
}

#[cfg(test)]
mod tests {
    use super::shortly_precedes;

    #[test]
    fn an_inexact_label_matches_neither_another_number_nor_another_incarnation() {
        let stored = "01770000100000-9e3779b1";
        assert!(shortly_precedes("01770000099700-9e3779b1", stored));
        for other in
            ["01770000099700-3c6ef362", "01770000100001-9e3779b1", "01770000000000-9e3779b1", "x"]
        {
            assert!(!shortly_precedes(other, stored), "{other}");
        }
    }
}
