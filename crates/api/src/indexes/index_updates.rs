//! `GlobalSecondaryIndexUpdates` and `VectorIndexUpdates` of UpdateTable.
//!
//! Tested by `global_indexes.txt`. The error messages are DynamoDB's where they are known.

use std::collections::BTreeMap;

use meridian_base::limits::GLOBAL_INDEXES_MAX;
use meridian_control::region::{IndexChange, IndexRecord, TableRecord};
use meridian_control::table::{
    BillingMode, GlobalIndexDefinition, IndexStatus, OnDemandMaximum, Throughput,
};
use meridian_model::KeyAttribute;
use meridian_wire::{ApiError, Fields, Node};

use crate::errors::{
    concurrent_index_change_error, invalid_parameter_error, resource_in_use_error, validation_error,
};
use crate::indexes::index_definitions::{self, IndexSpec};
use crate::indexes::vector_definitions;
use crate::tables::in_use::IndexAction;
use crate::tables::settings::{self, Owner, TableOperation};
use crate::tables::{change_limits, quotas};

/// One element of `GlobalSecondaryIndexUpdates` or `VectorIndexUpdates`.
pub enum IndexUpdate {
    /// `Create`, with its content.
    Create(Fields),
    /// `Update`, with its content.
    Update(Fields),
    /// `Delete`, with the index's name.
    Delete(String),
    CreateVector(Fields),
    DeleteVector(String),
}

impl IndexUpdate {
    /// The index name and the requested action.
    pub fn named(&self) -> (String, IndexAction) {
        match self {
            IndexUpdate::Create(create) | IndexUpdate::CreateVector(create) => {
                (name_of(create), IndexAction::Create)
            }
            IndexUpdate::Update(update) => (name_of(update), IndexAction::Update),
            IndexUpdate::Delete(name) | IndexUpdate::DeleteVector(name) => {
                (name.clone(), IndexAction::Delete)
            }
        }
    }
}

/// Takes `GlobalSecondaryIndexUpdates` and `VectorIndexUpdates`.
pub fn take(fields: &mut Fields) -> Result<Vec<IndexUpdate>, ApiError> {
    let list = fields.take_list("GlobalSecondaryIndexUpdates").unwrap_or_default();
    let vector = fields.take_list("VectorIndexUpdates").unwrap_or_default();
    let vector = vector.into_iter().map(|node| parse_vector_update(node.into_fields()));
    list.into_iter().map(|node| parse_update(node.into_fields())).chain(vector).collect()
}

fn parse_vector_update(mut update: Fields) -> Result<IndexUpdate, ApiError> {
    match (update.take_fields("Create"), update.take_fields("Delete")) {
        (Some(create), None) => Ok(IndexUpdate::CreateVector(create)),
        (None, Some(delete)) => Ok(IndexUpdate::DeleteVector(name_of(&delete))),
        _ => Err(invalid_parameter_error(
            "A VectorIndexUpdate must have exactly one of Create and Delete",
        )),
    }
}

fn parse_update(mut update: Fields) -> Result<IndexUpdate, ApiError> {
    let create = update.take_fields("Create");
    let change = update.take_fields("Update");
    match (create, change, update.take_fields("Delete")) {
        (None, None, None) => Err(invalid_parameter_error(
            "One of GlobalSecondaryIndexUpdate.Update, GlobalSecondaryIndexUpdate.Create, \
             GlobalSecondaryIndexUpdate.Delete must not be null",
        )),
        (Some(create), None, None) => Ok(IndexUpdate::Create(create)),
        (None, Some(change), None) => Ok(IndexUpdate::Update(change)),
        (None, None, Some(mut delete)) => {
            Ok(IndexUpdate::Delete(delete.take_text("IndexName").unwrap_or_default()))
        }
        _ => Err(invalid_parameter_error(
            "Only one global secondary index action is allowed per GlobalSecondaryIndexUpdate \
             object",
        )),
    }
}

/// Validates the updates, and returns the new attribute definitions and the index changes. `billing` is the table's
/// billing mode after the request.
pub fn to_index_changes(
    updates: Vec<IndexUpdate>,
    specified: Vec<KeyAttribute>,
    table: &TableRecord,
    billing: BillingMode,
) -> Result<(Vec<KeyAttribute>, Vec<IndexChange>), ApiError> {
    check_combination(&updates, !specified.is_empty())?;
    let attributes = all_attributes(&specified, table);
    let mut changes: Vec<IndexChange> = Vec::new();
    for update in updates {
        let change = to_index_change(update, &attributes, table, billing)?;
        if let IndexChange::Create(new) = &change {
            check_types(new, &specified)?;
        }
        changes.push(change);
    }
    let is_created =
        |change: &IndexChange| matches!(change, IndexChange::Create(new) if !new.index.is_vector());
    if changes.iter().any(is_created)
        && table.definition.global_secondary_indexes().count() >= GLOBAL_INDEXES_MAX
    {
        return Err(ApiError::LimitExceeded(format!(
            "Subscriber limit exceeded: Number of global secondary indexes exceeds per-table limit \
             of {GLOBAL_INDEXES_MAX}"
        )));
    }
    if billing == BillingMode::Provisioned {
        check_throughputs(&changes, table)?;
    }
    let used = |attribute: &KeyAttribute| {
        changes.iter().any(|change| match change {
            IndexChange::Create(new) => new.index.attributes().any(|key| key == attribute),
            IndexChange::Delete(_) | IndexChange::Update { .. } => false,
        })
    };
    let is_new = |attribute: &KeyAttribute| !table.definition.attributes.contains(attribute);
    let added = attributes.into_iter().filter(|entry| is_new(entry) && used(entry)).collect();
    Ok((added, changes))
}

/// Refuses updates that cannot be combined in one request. This check precedes the validation of each update.
fn check_combination(updates: &[IndexUpdate], states_attributes: bool) -> Result<(), ApiError> {
    let mut named = BTreeMap::new();
    for update in updates {
        let (name, action) = update.named();
        if matches!(update, IndexUpdate::Create(_)) && !states_attributes {
            return Err(invalid_parameter_error(format!(
                "AttributeDefinitions is not specified for index: {name}"
            )));
        }
        if let Some((name, _)) = named.remove_entry(&name) {
            return Err(invalid_parameter_error(format!(
                "Only one global secondary index update per index is allowed simultaneously. \
                 Index: {name}"
            )));
        }
        named.insert(name, action);
    }
    let online = named.values().filter(|action| **action != IndexAction::Update).count();
    if online > 1 { Err(concurrent_index_change_error()) } else { Ok(()) }
}

/// Refuses index throughput that exceeds the quota.
pub fn check_quotas(changes: &[IndexChange], region: &str) -> Result<(), ApiError> {
    changes.iter().try_for_each(|change| {
        let requested = match change {
            IndexChange::Create(new) => quotas::RequestedThroughput {
                throughput: new.throughput,
                on_demand: new.on_demand,
                warm: new.warm,
            },
            IndexChange::Update { throughput, on_demand, warm, .. } => {
                quotas::RequestedThroughput {
                    throughput: *throughput,
                    on_demand: on_demand.applied_to(OnDemandMaximum::default()),
                    warm: *warm,
                }
            }
            IndexChange::Delete(_) => quotas::RequestedThroughput::default(),
        };
        quotas::check(&requested, Owner::Index(change.name()), region)
    })
}

/// Refuses to lower an index's throughput too often.
pub fn check_decreases(
    changes: &[IndexChange],
    table: &TableRecord,
    now_ms: u64,
) -> Result<(), ApiError> {
    changes.iter().try_for_each(|change| match (change, table.index(change.name())) {
        (IndexChange::Update { throughput, .. }, Some(index)) => change_limits::check_decrease(
            index.definition.throughput,
            *throughput,
            index.throughput_decreases,
            index.throughput_lowered_ms,
            now_ms,
        ),
        (IndexChange::Update { .. } | IndexChange::Create(_) | IndexChange::Delete(_), _) => Ok(()),
    })
}

/// Refuses to leave an index of a provisioned table without throughput.
fn check_throughputs(changes: &[IndexChange], table: &TableRecord) -> Result<(), ApiError> {
    for entry in
        table.definition.global_secondary_indexes().filter(|entry| entry.throughput.is_none())
    {
        let specified = changes.iter().any(|change| match change {
            IndexChange::Delete(name) => *name == entry.index.name,
            IndexChange::Update { name, throughput, .. } => {
                *name == entry.index.name && throughput.is_some()
            }
            IndexChange::Create(_) => false,
        });
        if !specified {
            return Err(invalid_parameter_error(format!(
                "ProvisionedThroughput must be specified for index: {}",
                entry.index.name
            )));
        }
    }
    Ok(())
}

/// The table's attributes and those that the request adds. DynamoDB ignores a different type for an existing attribute.
fn all_attributes(specified: &[KeyAttribute], table: &TableRecord) -> Vec<KeyAttribute> {
    let is_new = |entry: &&KeyAttribute| table.definition.kind_of(&entry.name).is_none();
    let existing = table.definition.attributes.iter();
    existing.chain(specified.iter().filter(is_new)).cloned().collect()
}

/// Refuses a new index whose key types differ from the table's attribute definitions.
fn check_types(new: &GlobalIndexDefinition, specified: &[KeyAttribute]) -> Result<(), ApiError> {
    for key in new.index.attributes() {
        if let Some(other) =
            specified.iter().find(|entry| entry.name == key.name && entry.kind != key.kind)
        {
            return Err(invalid_parameter_error(format!(
                "Cannot change the type of attribute {} from {} to {}",
                key.name,
                key.kind.name(),
                other.kind.name()
            )));
        }
    }
    Ok(())
}

fn name_of(index: &Fields) -> String {
    match index.get("IndexName") {
        Some(Node::Text(name)) => name.clone(),
        _ => String::new(),
    }
}

fn no_such_index_error(index: &str, table: &TableRecord) -> ApiError {
    ApiError::ResourceNotFound(format!(
        "Requested resource not found: Index {index} for table {}",
        table.name
    ))
}

fn is_vector(index: &str, table: &TableRecord) -> bool {
    table.definition.vector_indexes().any(|(existing, _)| existing.name == index)
}

/// Refuses a local or vector index. `action` is the verb for the error message.
fn check_global(index: &str, action: &str, table: &TableRecord) -> Result<(), ApiError> {
    if table.definition.local_indexes.iter().any(|local| local.name == index)
        || is_vector(index, table)
    {
        return Err(validation_error(format!(
            "Cannot {action} an index that is not a GlobalSecondaryIndex: {index}"
        )));
    }
    Ok(())
}

/// Refuses a second change of an index that is UPDATING.
fn check_not_updating(index: &IndexRecord, table: &TableRecord) -> Result<(), ApiError> {
    match index.status {
        IndexStatus::Updating => Err(resource_in_use_error(&format!(
            "Index is being updated. Table: {} Index: {}",
            table.name,
            index.name()
        ))),
        IndexStatus::Creating | IndexStatus::Active | IndexStatus::Deleting => Ok(()),
    }
}

fn to_index_change(
    update: IndexUpdate,
    attributes: &[KeyAttribute],
    table: &TableRecord,
    billing: BillingMode,
) -> Result<IndexChange, ApiError> {
    let existing = |name: &str| table.definition.index_names().any(|existing| existing == name);
    let created = |new: GlobalIndexDefinition| {
        if existing(&new.index.name) || table.index(&new.index.name).is_some() {
            return Err(validation_error("Attempting to create an index which already exists"));
        }
        Ok(IndexChange::Create(new))
    };
    match update {
        IndexUpdate::Create(create) => {
            let specified = IndexSpec::take(create);
            created(index_definitions::global_index(
                specified,
                attributes,
                billing,
                TableOperation::Update,
            )?)
        }
        IndexUpdate::CreateVector(create) => {
            created(vector_definitions::parse(create, attributes)?)
        }
        IndexUpdate::DeleteVector(name) if is_vector(&name, table) => Ok(IndexChange::Delete(name)),
        IndexUpdate::DeleteVector(name) if existing(&name) => Err(validation_error(format!(
            "Cannot delete an index that is not a vector index: {name}"
        ))),
        IndexUpdate::DeleteVector(name) => Err(no_such_index_error(&name, table)),
        IndexUpdate::Delete(name) => {
            check_global(&name, "delete", table)?;
            let existing = table.index(&name).ok_or_else(|| no_such_index_error(&name, table))?;
            check_not_updating(existing, table)?;
            Ok(IndexChange::Delete(name))
        }
        IndexUpdate::Update(mut change) => {
            let name = change.take_text("IndexName").unwrap_or_default();
            let throughput = settings::take_throughput(&mut change)?;
            let has_warm = change.has("WarmThroughput");
            let on_demand = settings::take_non_empty(&mut change, "OnDemandThroughput");
            let warm = settings::take_non_empty(&mut change, "WarmThroughput");
            if has_warm && warm.is_none() {
                return Err(invalid_parameter_error(format!(
                    "WarmThroughput must have at least one of ReadUnitsPerSecond or \
                     WriteUnitsPerSecond specified for index: {name}"
                )));
            }
            check_global(&name, "update", table)?;
            let current = table
                .definition
                .global_index(&name)
                .ok_or_else(|| no_such_index_error(&name, table))?;
            table.index(&name).map_or(Ok(()), |existing| check_not_updating(existing, table))?;
            let has_other_settings = on_demand.is_some() || warm.is_some();
            if billing == BillingMode::PayPerRequest
                && (throughput.is_some() || !has_other_settings)
            {
                return Err(invalid_parameter_error(format!(
                    "The only Updates for index: {name} when TableThroughputMode is \
                     PAY_PER_REQUEST can be to OnDemandThroughput, WarmThroughput"
                )));
            }
            if let (Some(requested), Some(now)) = (throughput, current.throughput)
                && requested == now
            {
                return Err(unchanged_throughput_error(&name, now));
            }
            let default_warm_units = settings::default_warm(billing, current.throughput);
            let owner = Owner::Index(&name);
            let now = current.warm.unwrap_or(default_warm_units);
            let on_demand =
                settings::parse_on_demand(on_demand, billing, TableOperation::Update, owner)?;
            let warm = settings::parse_warm(warm, now, billing, TableOperation::Update, owner)?;
            Ok(IndexChange::Update { throughput, on_demand, warm, name })
        }
    }
}

fn unchanged_throughput_error(index: &str, current: Throughput) -> ApiError {
    let Throughput { read_units, write_units } = current;
    validation_error(format!(
        "The provisioned throughput for the index {index} will not change. The requested value \
         equals the current value. Current ReadCapacityUnits provisioned for the index: \
         {read_units}. Requested ReadCapacityUnits: {read_units}. Current WriteCapacityUnits \
         provisioned for the index: {write_units}. Requested WriteCapacityUnits: {write_units}. \
         Refer to the Amazon DynamoDB Developer Guide for current limits and how to request higher \
         limits."
    ))
}
