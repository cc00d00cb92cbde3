//! The changes in progress that block another change to a table, with DynamoDB's error messages.
//!
//! Deletion protection, encryption, warm throughput and time to live can change concurrently with
//! anything else, and the throughput of one index can change while another is being created.
//! DynamoDB's messages for other combinations are unknown, so those report that the table is being
//! updated.
//!
//! Tested below, and by `api_tests/tables/in_use.rs` of `meridian-node` with tables that do not settle.

use meridian_control::region::{Changing, IndexRecord, TableRecord};
use meridian_control::strong::Phase;
use meridian_control::table::{IndexStatus, TableStatus};
use meridian_wire::ApiError;

use crate::errors::{concurrent_index_change_error, resource_in_use_error, table_status_error};
use crate::tables::describe::class_name;

/// The action that a request applies to a global index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IndexAction {
    Create,
    Update,
    Delete,
}

/// The requested changes that can conflict with a change in progress.
#[derive(Debug, Default)]
pub struct RequestedChanges {
    /// Provisioned throughput, or the billing mode.
    pub iops: bool,
    pub stream: bool,
    pub class: bool,
    pub on_demand: bool,
    /// Replicas or their overrides.
    pub replicas: bool,
    /// Global indexes, by name.
    pub indexes: Vec<(String, IndexAction)>,
}

/// Refuses changes that conflict with a change in progress.
pub fn check(table: &TableRecord, requested: &RequestedChanges) -> Result<(), ApiError> {
    match table.status {
        TableStatus::Active if is_reverting(table) => {}
        TableStatus::Active => return requested.check_indexes(table),
        TableStatus::Creating | TableStatus::Deleting => {
            return Err(table_status_error(table.status, &table.name));
        }
        TableStatus::Updating => {}
    }
    if table.global.is_some() {
        return Err(global_table_in_use_error());
    }
    requested.check_indexes(table)?;
    requested.check_during_index_change(table)?;
    if let Some(changing) = table.changing {
        requested.check_during_table_change(changing, table)?;
    }
    let is_update = |change: &(String, IndexAction)| change.1 == IndexAction::Update;
    let conflicts = requested.iops
        || requested.stream
        || requested.class
        || requested.on_demand
        || requested.replicas;
    if conflicts || !requested.indexes.iter().all(is_update) {
        return Err(table_status_error(table.status, &table.name));
    }
    match table.changing {
        Some(_) if !requested.indexes.is_empty() => {
            Err(table_status_error(table.status, &table.name))
        }
        Some(_) | None => Ok(()),
    }
}

/// Refuses to delete a table unless it and all its indexes are ACTIVE.
pub fn check_delete(table: &TableRecord) -> Result<(), ApiError> {
    let is_updating = match table.status {
        TableStatus::Active => is_reverting(table),
        TableStatus::Updating => true,
        TableStatus::Creating | TableStatus::Deleting => {
            return Err(table_status_error(table.status, &table.name));
        }
    };
    if is_updating && table.global.is_some() {
        return Err(global_table_in_use_error());
    }
    let is_busy = |index: &IndexRecord| index.status != IndexStatus::Active;
    if table.indexes.iter().any(is_busy) || allocating_indexes(table).next().is_some() {
        return Err(resource_in_use_error(
            "Cannot delete table while indexes are being created, updated, or deleted.",
        ));
    }
    match table.changing {
        _ if !is_updating => Ok(()),
        Some(Changing::Stream) => Err(resource_in_use_error(
            "Cannot delete table while stream is being enabled/disabled.",
        )),
        Some(Changing::Throughput | Changing::Billing | Changing::Class) | None => {
            Err(resource_in_use_error(&format!(
                "Table: {} is in the process of being updated.",
                table.name
            )))
        }
    }
}

/// Whether a strong table is being converted back to a regional table. The opposite conversion
/// blocks no change, because a table also stays in that phase while one of its regions is removed.
fn is_reverting(table: &TableRecord) -> bool {
    let strong = table.global.as_ref().and_then(|global| global.strong.as_ref());
    strong.is_some_and(|strong| strong.phase != Phase::Shared)
}

impl RequestedChanges {
    /// Refuses to change an index that is already changing, and to create an index while another is being created or
    /// deleted.
    fn check_indexes(&self, table: &TableRecord) -> Result<(), ApiError> {
        let location = |index: &str| format!("Table: {} Index: {index}", table.name);
        let allocating: Vec<&str> = allocating_indexes(table).collect();
        for (index, action) in &self.indexes {
            let existing = table.index(index).map(|existing| existing.status);
            let is_allocated = !allocating.contains(&index.as_str());
            match (action, existing) {
                (_, Some(IndexStatus::Deleting)) => {
                    let location = location(index);
                    return Err(resource_in_use_error(&format!(
                        "Index is being deleted. {location}"
                    )));
                }
                (IndexAction::Delete, _) if !is_allocated => {
                    return Err(resource_in_use_error(&format!(
                        "Index creation is in resource allocation phase. Retry deletion during \
                         backfilling phase or when the index is active. {}",
                        location(index)
                    )));
                }
                (IndexAction::Update, _) if !is_allocated => {
                    return Err(resource_in_use_error(&format!(
                        "Index is being created but is not backfilling yet. {}",
                        location(index)
                    )));
                }
                (IndexAction::Create | IndexAction::Delete | IndexAction::Update, _) => {}
            }
        }
        let is_create = |change: &(String, IndexAction)| change.1 == IndexAction::Create;
        if self.indexes.iter().any(is_create) && changing_indexes(table).next().is_some() {
            return Err(concurrent_index_change_error());
        }
        Ok(())
    }

    /// Refuses changes that conflict with the creation or deletion of an index.
    fn check_during_index_change(&self, table: &TableRecord) -> Result<(), ApiError> {
        let is_deleting = |index: &&IndexRecord| index.status == IndexStatus::Deleting;
        let deleting = table.indexes.iter().filter(is_deleting).map(IndexRecord::name);
        let setting = match (self.iops, self.stream) {
            (true, _) => "table IOPS",
            (false, true) => "stream status",
            (false, false) => return Ok(()),
        };
        for (names, verb) in [
            (allocating_indexes(table).collect::<Vec<_>>(), "created"),
            (deleting.collect(), "deleted"),
        ] {
            if !names.is_empty() {
                return Err(resource_in_use_error(&format!(
                    "Can't change {setting} when an index is being {verb}. Table: {} Indexes: [{}]",
                    table.name,
                    names.join(", ")
                )));
            }
        }
        Ok(())
    }

    /// Refuses changes that conflict with a change of the table's settings.
    fn check_during_table_change(
        &self,
        changing: Changing,
        table: &TableRecord,
    ) -> Result<(), ApiError> {
        let name = &table.name;
        let stream = || {
            let label = table.stream_label().unwrap_or_default();
            let operation = if table.definition.stream.is_some() { "ENABLE" } else { "DISABLE" };
            format!("Table: {name} Stream: {label} Operation: {operation}")
        };
        let class = || {
            let class = table.definition.class.map_or("STANDARD", class_name);
            format!("TableClassUpdateInProgress: {class}")
        };
        let reason = match changing {
            Changing::Throughput | Changing::Billing if self.iops => {
                format!("Table IOPS are currently being updated. Table: {name}")
            }
            Changing::Throughput | Changing::Billing if self.stream => format!(
                "Can't enable or disable stream while table IOPS are being updated. Table: {name}"
            ),
            Changing::Billing if self.on_demand => {
                "OnDemandThroughput cannot be updated while BillingMode update is in progress"
                    .to_owned()
            }
            Changing::Stream if self.stream => {
                format!("A stream status change is currently in progress. {}", stream())
            }
            Changing::Stream if self.iops => {
                format!("Can't change table IOPS when stream status is being updated. {}", stream())
            }
            Changing::Stream if self.class => {
                format!(
                    "Can't update table class when stream status is being updated. {}",
                    stream()
                )
            }
            Changing::Class if self.class => format!(
                "Can't update table class when a table class update is in progress. Table: {name} {}",
                class()
            ),
            Changing::Class if self.stream => format!(
                "Can't change stream status when a table class update is in progress. Table: {name} \
                 {}",
                class()
            ),
            Changing::Class if self.on_demand => format!(
                "OnDemandThroughput cannot be updated while TableClass update is in progress. {}",
                class()
            ),
            Changing::Throughput | Changing::Billing | Changing::Stream | Changing::Class => {
                return Ok(());
            }
        };
        Err(resource_in_use_error(&reason))
    }
}

/// The indexes that are being created and are not backfilling yet.
fn allocating_indexes(table: &TableRecord) -> impl Iterator<Item = &str> {
    let wanted = table.definition.global_indexes.iter().map(|change| change.index.name.as_str());
    wanted.filter(|name| match table.index(name) {
        None => true,
        Some(existing) => existing.status == IndexStatus::Creating && !existing.backfilling,
    })
}

/// The indexes that are being created or deleted.
fn changing_indexes(table: &TableRecord) -> impl Iterator<Item = &str> {
    let existing = table.indexes.iter().filter(|index| match index.status {
        IndexStatus::Creating | IndexStatus::Deleting => true,
        IndexStatus::Active | IndexStatus::Updating => false,
    });
    allocating_indexes(table).chain(existing.map(IndexRecord::name))
}

/// DynamoDB's message for a global table has no further detail.
fn global_table_in_use_error() -> ApiError {
    ApiError::ResourceInUse("The resource which you are attempting to change is in use.".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::table;

    #[test]
    fn an_index_that_is_being_filled_is_the_only_one_and_may_be_given_up() {
        let mut table = TableRecord::clone(&table(
            r#"{"TableName":"busy","BillingMode":"PAY_PER_REQUEST",
                "KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
                "AttributeDefinitions":[{"AttributeName":"a","AttributeType":"S"}],
                "GlobalSecondaryIndexes":[{"IndexName":"new","Projection":{"ProjectionType":"ALL"},
                    "KeySchema":[{"AttributeName":"a","KeyType":"HASH"}]}]}"#,
        ));
        table.indexes[0].status = IndexStatus::Creating;
        table.indexes[0].backfilling = true;
        let of = |name: &str, action| RequestedChanges {
            indexes: vec![(name.to_owned(), action)],
            ..RequestedChanges::default()
        };
        assert_eq!(
            check(&table, &of("second", IndexAction::Create)),
            Err(concurrent_index_change_error())
        );
        assert_eq!(check(&table, &of("new", IndexAction::Delete)), Ok(()));
        let reason = "Cannot delete table while indexes are being created, updated, or deleted.";
        assert_eq!(check_delete(&table), Err(resource_in_use_error(reason)));
    }
}
