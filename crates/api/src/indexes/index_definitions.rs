//! Secondary indexes: parsing their definitions and validating items against them.
//!
//! # Invariants
//!
//! - In an item that is put, each index key attribute is either absent or a valid key value.
//!
//! Tested by the golden transcripts. The error messages are DynamoDB's.

use std::collections::BTreeSet;

use meridian_base::limits::{GLOBAL_INDEXES_MAX, LOCAL_INDEXES_MAX};
use meridian_control::table::{
    BillingMode, GlobalIndexDefinition, OnDemandMaximum, TableDefinition, Throughput,
};
use meridian_model::{
    GlobalIndex, IndexProjection, Item, KeyAttribute, KeyError, KeySchema, LocalIndex,
    SecondaryIndex,
};
use meridian_wire::{ApiError, Fields, Node};

use crate::errors::{WriteFault, invalid_parameter_error, validation_error};
use crate::tables::key_schema::{self, Element};
use crate::tables::settings::{self, Owner, TableOperation};

/// The maximum total number of attributes in a table's INCLUDE projections (AWS: service quotas).
const INCLUDED_MAX: usize = 100;

/// An index as specified in a request.
pub struct IndexSpec {
    /// `KeySchema`.
    pub keys: Vec<Element>,
    rest: Fields,
}

impl IndexSpec {
    /// Takes the key schema from an index specification.
    pub fn take(mut rest: Fields) -> Self {
        IndexSpec { keys: key_schema::take_elements(&mut rest), rest }
    }
}

/// Takes `LocalSecondaryIndexes` or `GlobalSecondaryIndexes`.
pub fn take_list(fields: &mut Fields, member: &str) -> Result<Vec<IndexSpec>, ApiError> {
    let Some(list) = fields.take_list(member) else { return Ok(Vec::new()) };
    if list.is_empty() {
        return Err(invalid_parameter_error(format!("List of {member} is empty")));
    }
    Ok(list.into_iter().map(|node| IndexSpec::take(node.into_fields())).collect())
}

/// Reads the local indexes of a table with these attributes and this key.
pub fn parse_local_indexes(
    list: Vec<IndexSpec>,
    attributes: &[KeyAttribute],
    key: &KeySchema,
) -> Result<Vec<LocalIndex>, ApiError> {
    let mut indexes: Vec<LocalIndex> = Vec::with_capacity(list.len());
    for specified in list {
        let index = local_index(specified, attributes, key)?;
        if indexes.iter().any(|existing| existing.name == index.name) {
            return Err(duplicate_name_error(&index.name));
        }
        indexes.push(index);
    }
    if indexes.len() > LOCAL_INDEXES_MAX {
        return Err(invalid_parameter_error(format!(
            "Number of LocalSecondaryIndexes exceeds per-table limit of {LOCAL_INDEXES_MAX}"
        )));
    }
    Ok(indexes)
}

fn local_index(
    specified: IndexSpec,
    attributes: &[KeyAttribute],
    key: &KeySchema,
) -> Result<LocalIndex, ApiError> {
    let IndexSpec { keys: specified, rest: mut fields } = specified;
    let name = fields.take_text("IndexName").unwrap_or_default();
    if key.sort.is_none() {
        return Err(invalid_parameter_error(
            "Table KeySchema does not have a range key, which is required when specifying a \
             LocalSecondaryIndex",
        ));
    }
    let Element { name: partition, .. } = &specified[0];
    if *partition != key.partition.name {
        return Err(invalid_parameter_error(format!(
            "Index KeySchema does not have the same leading hash key as table KeySchema for index: \
             {name}. index hash key: {partition}, table hash key: {}",
            key.partition.name
        )));
    }
    let sort = specified.get(1).and_then(|element| key_schema::find(attributes, &element.name));
    let sort = sort.cloned().ok_or_else(|| {
        invalid_parameter_error(format!(
            "Index KeySchema does not have a range key for index: {name}"
        ))
    })?;
    let projection = take_projection(&mut fields)?;
    Ok(LocalIndex { name, sort, projection })
}

fn projection(mut fields: Fields) -> Result<IndexProjection, ApiError> {
    let names = fields.take_list("NonKeyAttributes");
    let names = names.map(|names| names.into_iter().map(Node::into_text).collect::<Vec<_>>());
    let kind = fields.take_text("ProjectionType");
    match (kind.as_deref(), names) {
        (None, _) => Err(invalid_parameter_error("Unknown ProjectionType: null")),
        (Some("INCLUDE"), None) => Err(invalid_parameter_error(
            "ProjectionType is INCLUDE, but NonKeyAttributes is not specified",
        )),
        (Some("INCLUDE"), Some(names)) => {
            let mut distinct = BTreeSet::new();
            if let Some(name) = names.iter().find(|name| !distinct.insert(*name)) {
                return Err(invalid_parameter_error(format!(
                    "Duplicate element in NonKeyAttributes: {name}"
                )));
            }
            Ok(IndexProjection::Include(names))
        }
        (Some(kind), Some(_)) => Err(invalid_parameter_error(format!(
            "ProjectionType is {kind}, but NonKeyAttributes is specified"
        ))),
        (Some("ALL"), None) => Ok(IndexProjection::All),
        (Some(_), None) => Ok(IndexProjection::KeysOnly),
    }
}

/// Reads the global indexes of a table with these attributes and this billing mode.
pub fn parse_global_indexes(
    list: Vec<IndexSpec>,
    attributes: &[KeyAttribute],
    billing: BillingMode,
) -> Result<Vec<GlobalIndexDefinition>, ApiError> {
    let mut indexes: Vec<GlobalIndexDefinition> = Vec::with_capacity(list.len());
    for specified in list {
        let entry = global_index(specified, attributes, billing, TableOperation::Create)?;
        if indexes.iter().any(|existing| existing.index.name == entry.index.name) {
            return Err(duplicate_name_error(&entry.index.name));
        }
        indexes.push(entry);
    }
    if indexes.len() > GLOBAL_INDEXES_MAX {
        return Err(invalid_parameter_error(format!(
            "GlobalSecondaryIndex count exceeds the per-table limit of {GLOBAL_INDEXES_MAX}"
        )));
    }
    Ok(indexes)
}

/// The error for a duplicate index name.
pub fn duplicate_name_error(name: &str) -> ApiError {
    invalid_parameter_error(format!("Duplicate index name: {name}"))
}

/// Reads one global index of a table with these attributes and this billing mode.
pub fn global_index(
    specified: IndexSpec,
    attributes: &[KeyAttribute],
    billing: BillingMode,
    operation: TableOperation,
) -> Result<GlobalIndexDefinition, ApiError> {
    let IndexSpec { keys: specified, rest: mut fields } = specified;
    let name = fields.take_text("IndexName").unwrap_or_default();
    let keys = key_schema::index_keys(&specified, attributes)?;
    let projection = take_projection(&mut fields)?;
    let throughput = settings::take_throughput(&mut fields)?;
    check_throughput(&name, billing, throughput, operation)?;
    let owner = Owner::Index(&name);
    let on_demand = settings::take_non_empty(&mut fields, "OnDemandThroughput");
    let on_demand = settings::parse_on_demand(on_demand, billing, TableOperation::Create, owner)?;
    let warm = settings::take_non_empty(&mut fields, "WarmThroughput");
    let default_warm_units = settings::default_warm(billing, throughput);
    let warm =
        settings::parse_warm(warm, default_warm_units, billing, TableOperation::Create, owner)?;
    Ok(GlobalIndexDefinition {
        index: GlobalIndex { name, keys, projection, vector: None },
        throughput,
        on_demand: on_demand.applied_to(OnDemandMaximum::default()),
        warm,
    })
}

/// Refuses throughput that does not match the billing mode. The message depends on the operation.
fn check_throughput(
    name: &str,
    billing: BillingMode,
    throughput: Option<Throughput>,
    operation: TableOperation,
) -> Result<(), ApiError> {
    Err(invalid_parameter_error(match (billing, throughput, operation) {
        (BillingMode::Provisioned, Some(_), _) | (BillingMode::PayPerRequest, None, _) => {
            return Ok(());
        }
        (BillingMode::Provisioned, None, TableOperation::Create) => {
            format!("ProvisionedThroughput is not specified for index: {name}")
        }
        (BillingMode::Provisioned, None, TableOperation::Update) => format!(
            "Both ReadCapacityUnits and WriteCapacityUnits must be specified for index: {name}"
        ),
        (BillingMode::PayPerRequest, Some(_), TableOperation::Create) => format!(
            "ProvisionedThroughput should not be specified for index: {name} when BillingMode is \
             PAY_PER_REQUEST"
        ),
        (BillingMode::PayPerRequest, Some(_), TableOperation::Update) => format!(
            "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified for index: {name} \
             when BillingMode is PAY_PER_REQUEST"
        ),
    }))
}

/// Takes `Projection`.
pub fn take_projection(fields: &mut Fields) -> Result<IndexProjection, ApiError> {
    let specified = fields.take_fields("Projection");
    specified
        .map_or_else(|| Err(invalid_parameter_error("Unknown ProjectionType: null")), projection)
}

/// Refuses duplicate index names, and too many projected attributes in total.
pub fn check_combined_limits(
    local: &[LocalIndex],
    global: &[GlobalIndexDefinition],
) -> Result<(), ApiError> {
    let clash =
        global.iter().find(|entry| local.iter().any(|existing| existing.name == entry.index.name));
    if let Some(entry) = clash {
        return Err(duplicate_name_error(&entry.index.name));
    }
    let projections = local.iter().map(|index| &index.projection);
    let projections = projections.chain(global.iter().map(|entry| &entry.index.projection));
    let included: usize = projections
        .map(|projection| match projection {
            IndexProjection::Include(names) => names.len(),
            IndexProjection::All | IndexProjection::KeysOnly => 0,
        })
        .sum();
    if included > INCLUDED_MAX {
        return Err(invalid_parameter_error(format!(
            "Number of projected attributes in all indexes exceeds limit of {INCLUDED_MAX}"
        )));
    }
    Ok(())
}

/// Refuses an item with an invalid value for an index key attribute.
pub fn check_item(definition: &TableDefinition, item: &Item) -> Result<(), WriteFault> {
    for index in &definition.local_indexes {
        index.check(item).map_err(|error| index_key_error(&index.name, error))?;
    }
    for entry in &definition.global_indexes {
        entry.index.check(item).map_err(|error| index_key_error(&entry.index.name, error))?;
    }
    Ok(())
}

/// Converts the error for an invalid index key value.
fn index_key_error(index: &str, error: KeyError) -> WriteFault {
    let empty = |type_name, key| {
        WriteFault::Request(validation_error(format!(
            "One or more parameter values are not valid. A value specified for a secondary index \
             key is not supported. The AttributeValue for a key attribute cannot contain an empty \
             {type_name} value. IndexName: {index}, IndexKey: {key}"
        )))
    };
    match error {
        KeyError::Mismatch { name, expected, actual } => WriteFault::Key(format!(
            "One or more parameter values were invalid: Type mismatch for Index Key {name} \
             Expected: {expected} Actual: {actual} IndexName: {index}"
        )),
        KeyError::Vector(..) => WriteFault::Key(format!("{error} IndexName: {index}")),
        KeyError::EmptyString(key) => empty("string", key),
        KeyError::EmptyBinary(key) => empty("binary", key),
        KeyError::IndexTooLong { .. } => {
            WriteFault::Request(validation_error(format!("{error} IndexName: {index}")))
        }
        KeyError::SortTooLong
        | KeyError::PartitionTooLong
        | KeyError::Missing(_)
        | KeyError::SchemaMismatch => error.into(),
    }
}
