//! The names of the resources that a request refers to, for the audit log and for routers.
//!
//! A table is identified by its name, a resource of a table by `table/…`, and anything else by its
//! ARN. No item data is included.

use std::collections::BTreeSet;

use meridian_control::table::ReplicaStatus;
use meridian_wire::{ApiError, Fields, Node, Operation, read_request, table_name};

use crate::backend::Backend;
use crate::partiql::Request;
use crate::request::context::RequestContext;
use crate::streams::ShardIterator;

/// The tables that a request names, directly or by an index, stream or backup. Empty for an invalid request.
pub fn named_tables(operation: Operation, body: &[u8]) -> BTreeSet<String> {
    read_request(operation, body).map(|fields| tables_of(&fields)).unwrap_or_default()
}

/// The regions that have an Active replica of every table that a request names. Elsewhere, a name may be missing or
/// belong to an unrelated table.
pub fn replica_regions(
    backend: &dyn Backend,
    operation: Operation,
    body: &[u8],
) -> BTreeSet<String> {
    let regions_of = |name: String| -> BTreeSet<String> {
        let table = backend.table(&name);
        let replicas = table.iter().flat_map(|table| &table.global).flat_map(|it| &it.replicas);
        let active = replicas.filter(|(_, status)| **status == ReplicaStatus::Active);
        active.map(|(region, _)| region.clone()).collect()
    };
    let each = named_tables(operation, body).into_iter().map(regions_of);
    each.reduce(|common, next| &common & &next).unwrap_or_default()
}

fn tables_of(fields: &Fields) -> BTreeSet<String> {
    let mut resources = BTreeSet::new();
    add(&mut resources, fields);
    // A bulk operation is not a resource of its table.
    resources.retain(|name| !name.contains(":bulk-operation/"));
    resources.iter().filter_map(|name| name.split('/').next()).map(str::to_owned).collect()
}

/// Adds the names that a request states.
pub fn add(resources: &mut BTreeSet<String>, fields: &Fields) {
    let mut name = |text: &str| {
        resources.insert(table_name(text).to_owned());
    };
    for (member, node) in fields.nodes() {
        match (member, node) {
            (
                "TableName" | "SourceTableName" | "TargetTableName" | "GlobalTableName"
                | "TableArn" | "SourceTableArn" | "ResourceArn" | "StreamArn" | "BackupArn"
                | "ExportArn" | "ImportArn" | "BulkOperationArn",
                Node::Text(text),
            ) => name(text),
            ("RequestItems", Node::Map(tables)) => tables.iter().for_each(|(text, _)| name(text)),
            ("ShardIterator", Node::Text(text)) => {
                if let Ok(read) = ShardIterator::parse(text, 0) {
                    name(&read.stream);
                }
            }
            ("Statement", Node::Text(_)) => {
                let request = Request::take(&mut fields.clone());
                if let Ok(statement) = request.and_then(|request| request.parse_in_transaction()) {
                    name(statement.table());
                }
            }
            _ => {}
        }
    }
    for (member, node) in fields.nodes() {
        match (member, node) {
            ("TransactItems" | "TransactStatements" | "Statements", Node::List(list)) => {
                let parts = list.iter().filter_map(|node| match node {
                    Node::Fields(part) => Some(part),
                    _ => None,
                });
                parts.for_each(|part| add(resources, part));
            }
            (
                "Put" | "Delete" | "Update" | "ConditionCheck" | "Get" | "TableCreationParameters",
                Node::Fields(part),
            ) => add(resources, part),
            _ => {}
        }
    }
}

/// Whether a request can be answered from a catalog that may lack tables: it names tables, and all are known.
pub fn are_tables_known(backend: &dyn Backend, operation: Operation, fields: &Fields) -> bool {
    let tables = tables_of(fields);
    // SDKs call DescribeEndpoints before item requests, so it must not wait for the catalog.
    operation == Operation::DescribeEndpoints
        || !tables.is_empty() && tables.iter().all(|name| backend.table(name).is_some())
}

/// Refuses a request for a table that has not yet inherited its resource policy, because that
/// policy might deny the request. Describing the table and getting or putting its policy remain
/// allowed.
pub fn check_policies_known(
    backend: &dyn Backend,
    context: &RequestContext,
    operation: Operation,
    fields: &Fields,
) -> Result<(), ApiError> {
    use Operation::{DescribeTable, GetResourcePolicy, PutResourcePolicy};
    if matches!(operation, DescribeTable | GetResourcePolicy | PutResourcePolicy) {
        return Ok(());
    }
    let lacks_policy =
        |name: &String| backend.table(name).is_some_and(|table| table.own.lacks_policy());
    let Some(name) = tables_of(fields).into_iter().find(lacks_policy) else { return Ok(()) };
    Err(ApiError::ServiceUnavailable(format!(
        "The replica of table {name} in {region} has not inherited its resource policy, and serves no request. Call \
         PutResourcePolicy there, or run `meridian admin table waive {name} --in {region}`.",
        region = context.region
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(operation: Operation, body: &str) -> String {
        let mut resources = BTreeSet::new();
        add(&mut resources, &read_request(operation, body.as_bytes()).unwrap());
        resources.into_iter().collect::<Vec<String>>().join(" ")
    }

    #[test]
    fn every_table_is_named_and_no_item() {
        let transaction = r#"{"TransactItems":[
            {"Put":{"TableName":"notes","Item":{"id":{"S":"secret"}}}},
            {"Delete":{"TableName":"arn:aws:dynamodb:eu-west-1:000000000000:table/music","Key":{"id":{"S":"x"}}}}]}"#;
        assert_eq!(names(Operation::TransactWriteItems, transaction), "music notes");
        let batch = r#"{"RequestItems":{"notes":{"Keys":[{"id":{"S":"x"}}]}}}"#;
        assert_eq!(names(Operation::BatchGetItem, batch), "notes");
        let statements = r#"{"Statements":[{"Statement":"SELECT * FROM \"notes\" WHERE id = 'x'"},
            {"Statement":"DELETE FROM music WHERE id = ?","Parameters":[{"S":"x"}]},{"Statement":"no statement"}]}"#;
        assert_eq!(names(Operation::BatchExecuteStatement, statements), "music notes");
        let restore = r#"{"SourceTableName":"notes","TargetTableName":"copy"}"#;
        assert_eq!(names(Operation::RestoreTableToPointInTime, restore), "copy notes");
        let backup =
            "arn:aws:dynamodb:eu-west-1:000000000000:table/notes/backup/01489602797149-73d8d5bc";
        let backup = format!(r#"{{"BackupArn":"{backup}"}}"#);
        let named = names(Operation::DeleteBackup, &backup);
        assert_eq!(named, "notes/backup/01489602797149-73d8d5bc");
        assert_eq!(names(Operation::ListTables, "{}"), "");
    }
}
