//! Plans the actions on tables, backups and items.
//!
//! Tested by `tests/console`.

use super::plan::{Plan, Work};
use crate::api::{fingerprint, key_names, key_of, parse_object};
use crate::item_json::{self, Syntax};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use meridian_client::dynamo::Operation;
use meridian_drill::cli::times::parse_form_time_ms;
use meridian_drill::workload::strong;
use serde_json::{Map, Value, json};

pub const ITEM_CHANGED: &str = "The item was changed or deleted after you opened it, so nothing was saved. Copy your \
                                text, and open the item again.";

/// A request in the chosen region. The page at `path` then shows the result for `table`.
fn request(
    visit: &PageRequest,
    operation: Operation,
    request: Value,
    path: &str,
    table: &str,
) -> Result<Work, Refusal> {
    let region = visit.region("region")?.to_owned();
    let next = link(path, &[("region", &region), ("table", table)]);
    Ok(Work::Request { region, operation, request, next })
}

pub fn create_table(visit: &PageRequest) -> Result<Plan, Refusal> {
    let form = &visit.parameters;
    let table = visit.parameters.text("table").trim();
    let keys = [("partition_key", "HASH"), ("sort_key", "RANGE")];
    let (definitions, schema): (Vec<Value>, Vec<Value>) = keys
        .into_iter()
        .filter_map(|(field, role)| {
            let name = form.get(field)?;
            let kind = form.text(&format!("{field}_type"));
            Some((
                json!({"AttributeName": name, "AttributeType": kind}),
                json!({"AttributeName": name, "KeyType": role}),
            ))
        })
        .unzip();
    let body = json!({
        "TableName": table,
        "AttributeDefinitions": definitions,
        "KeySchema": schema,
        "BillingMode": "PAY_PER_REQUEST",
    });
    let work = request(visit, Operation::CreateTable, body, "/table", table)?;
    Ok(Plan::new(format!("Create table {table}"), "The table is created in one region.", work))
}

pub fn add_replica(visit: &PageRequest) -> Result<Plan, Refusal> {
    let table = visit.parameters.text("table");
    let replica = visit.region("replica")?;
    let body = json!({"TableName": table, "ReplicaUpdates": [{"Create": {"RegionName": replica}}]});
    let work = request(visit, Operation::UpdateTable, body, "/table", table)?;
    Ok(Plan::new(
        format!("Add a replica of {table} in {replica}"),
        "The region receives a copy of all items.",
        work,
    ))
}

/// The replicas and the witness that a form names, in addition to the table's own region.
fn strong_regions<'v>(visit: &'v PageRequest) -> Result<(Vec<&'v str>, Option<&'v str>), Refusal> {
    let second = visit.region("second")?;
    let third = visit.region("third")?;
    let is_witness = visit.parameters.text("role") == "witness";
    Ok(if is_witness { (vec![second], Some(third)) } else { (vec![second, third], None) })
}

pub fn make_strong(visit: &PageRequest) -> Result<Plan, Refusal> {
    let table = visit.parameters.text("table");
    let (replicas, witness) = strong_regions(visit)?;
    let body = strong::conversion(table, &replicas, witness);
    let work = request(visit, Operation::UpdateTable, body, "/table", table)?;
    let explanation = "Writes and strongly consistent reads then wait for a second region. Transactions can then include \
                       only strong tables with the same regions. All three regions store every item, even a witness.";
    Ok(Plan::new(format!("Make {table} strongly consistent"), explanation, work))
}

pub fn make_regional(visit: &PageRequest) -> Result<Plan, Refusal> {
    let table = visit.parameters.text("table");
    let (replicas, witness) = strong_regions(visit)?;
    let body = strong::reversal(table, &replicas, witness);
    let work = request(visit, Operation::UpdateTable, body, "/table", table)?;
    let title = format!("Keep {table} only in {}", visit.region("region")?);
    let explanation = "The other regions delete their copies. The table then has only one copy.";
    Ok(Plan::new(title, explanation, work).confirmed_by(table))
}

pub fn enable_recovery(visit: &PageRequest) -> Result<Plan, Refusal> {
    let table = visit.parameters.text("table");
    let body = json!({"TableName": table, "PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": true}});
    let work = request(visit, Operation::UpdateContinuousBackups, body, "/backups", table)?;
    let explanation = "From now on, the table's changes are written to the archive.";
    Ok(Plan::new(format!("Enable point-in-time recovery for {table}"), explanation, work))
}

pub fn create_backup(visit: &PageRequest) -> Result<Plan, Refusal> {
    let table = visit.parameters.text("table");
    let body = json!({"TableName": table, "BackupName": visit.parameters.text("name").trim()});
    let work = request(visit, Operation::CreateBackup, body, "/backups", table)?;
    Ok(Plan::new(format!("Back up {table}"), "The backup is kept until it is deleted.", work))
}

/// Plans a restore from a backup, or else from a table's archive.
pub fn restore(visit: &PageRequest) -> Result<Plan, Refusal> {
    let form = &visit.parameters;
    let target = visit.parameters.text("target").trim();
    let mut body = json!({"TargetTableName": target});
    let operation = if let Some(backup) = form.get("backup") {
        body["BackupArn"] = json!(backup);
        Operation::RestoreTableFromBackup
    } else {
        body["SourceTableName"] = json!(form.text("table"));
        match form.get("time") {
            Some(time) => body["RestoreDateTime"] = json!(parse_epoch_seconds(time)?),
            None => body["UseLatestRestorableTime"] = json!(true),
        }
        Operation::RestoreTableToPointInTime
    };
    let work = request(visit, operation, body, "/table", target)?;
    Ok(Plan::new(
        format!("Restore to the new table {target}"),
        "No existing table is changed.",
        work,
    ))
}

fn parse_epoch_seconds(time: &str) -> Result<u64, String> {
    let ms = parse_form_time_ms(time).map_err(|forms| format!("{time} is not a time; {forms}."))?;
    Ok(ms / 1000)
}

/// Replaces the item that the editor was opened with, unless it has changed. Any other key must be new.
pub async fn save_item(visit: &PageRequest<'_>) -> Result<Plan, Refusal> {
    let form = &visit.parameters;
    let table = visit.parameters.text("table");
    let api = visit.api(visit.region("region")?).await?;
    let description = api.describe(table).await?;
    let names = key_names(&description);
    let partition_key = names.first().copied().unwrap_or_default();
    let syntax = Syntax::named(form.text("format"));
    let item = item_json::parse(form.text("item"), syntax, partition_key)?;
    let key = key_of(&description, &item).ok_or_else(|| {
        format!("The item must contain the key attributes: {}.", names.join(", "))
    })?;
    let opened = form.get("key").map(|key| parse_object("key", key)).transpose()?;
    let (operation, request) = if opened.as_ref() == Some(&key) {
        let stored = api.item(table, &key).await?;
        let stored = stored.filter(|stored| fingerprint(stored) == form.text("fingerprint"));
        let stored = stored.ok_or_else(|| ITEM_CHANGED.to_owned())?;
        (Operation::UpdateItem, update_item_request(table, &key, &stored, &item))
    } else {
        let request = json!({
            "TableName": table,
            "Item": item,
            "ConditionExpression": "attribute_not_exists(#key)",
            "ExpressionAttributeNames": {"#key": names.first()},
        });
        (Operation::PutItem, request)
    };
    let next = link(
        "/item",
        &[
            ("region", api.region),
            ("table", table),
            ("key", &key.to_string()),
            ("format", form.text("format")),
        ],
    );
    let work = Work::Request { region: api.region.to_owned(), operation, request, next };
    Ok(Plan::new(
        format!("Save an item in {table}"),
        "The item is saved only if no other write is overwritten.",
        work,
    ))
}

/// The UpdateItem request that turns `stored` into `edited`, provided that no attribute of either has changed.
///
/// A condition cannot require the absence of attributes whose names are unknown, so PutItem would delete one that was
/// just added. The legacy parameters are used because an expression is limited to 4 KB and 300 operators.
fn update_item_request(table: &str, key: &Value, stored: &Value, edited: &Value) -> Value {
    let mut request = json!({"TableName": table, "Key": key});
    for name in [stored, edited].into_iter().filter_map(Value::as_object).flat_map(Map::keys) {
        let old = stored.get(name);
        let new = edited.get(name);
        request["Expected"][name] =
            old.map_or_else(|| json!({"Exists": false}), |old| json!({"Value": old}));
        if old != new {
            request["AttributeUpdates"][name] = new.map_or_else(
                || json!({"Action": "DELETE"}),
                |new| json!({"Action": "PUT", "Value": new}),
            );
        }
    }
    request
}

pub fn delete_item(visit: &PageRequest) -> Result<Plan, Refusal> {
    let table = visit.parameters.text("table");
    let body =
        json!({"TableName": table, "Key": parse_object("key", visit.parameters.text("key"))?});
    let work = request(visit, Operation::DeleteItem, body, "/items", table)?;
    let explanation = "The item is deleted in every region of the table.";
    Ok(Plan::new(format!("Delete an item from {table}"), explanation, work).confirmed_by(table))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_may_lack_its_seconds() {
        assert_eq!(
            (parse_epoch_seconds("1970-01-01T00:01"), parse_epoch_seconds("1970-01-01T00:01:05")),
            (Ok(60), Ok(65))
        );
        assert!(parse_epoch_seconds("yesterday").is_err());
    }
}
