//! CreateTable.
//!
//! Tested by the golden transcripts; the order of the checks is DynamoDB's.

use meridian_control::region::{ExpectedPolicy, LocalChange};
use meridian_control::table::{
    BillingMode, GlobalIndexDefinition, OnDemandMaximum, TableDefinition, TableStatus,
};
use meridian_model::{KeyAttribute, KeySchema};
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, TableSize};
use crate::errors::{
    invalid_parameter_error, table_busy_error, table_change_error, table_status_error,
};
use crate::indexes::index_definitions::IndexSpec;
use crate::indexes::{index_definitions, vector_definitions};
use crate::policies::resource_policy;
use crate::request::context::RequestContext;
use crate::request::unsupported;
use crate::tables::settings::{Owner, TableOperation};
use crate::tables::{describe, key_schema, named_keys, quotas, settings, table_lookup, tags};

const UNSUPPORTED: [&str; 2] = ["GlobalTableSourceArn", "GlobalTableSettingsReplicationMode"];

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let name = table_lookup::take_name(&mut fields);
    let mut definition = take_definition(&mut fields)?;
    vector_definitions::check(&definition)?;
    let local_settings = take_local_settings(&mut fields)?;
    let existing = backend.table(&name);
    if let Some(existing) = existing.filter(|existing| existing.status == TableStatus::Creating) {
        return Err(match existing.restore {
            Some(_) => table_busy_error(&name),
            None => table_status_error(TableStatus::Creating, &name),
        });
    }
    quotas::check_new(&definition, &context.region)?;
    named_keys::resolve_for_new_table(backend, &context.region, &mut definition)?;
    let created = backend.create_table(&name, definition, local_settings).await;
    let table = created.map_err(|error| table_change_error(error, &name))?;
    Ok(describe::encode_response("TableDescription", context, &table, TableSize::default()))
}

/// Takes the definition of a table out of a request.
pub fn take_definition(fields: &mut Fields) -> Result<TableDefinition, ApiError> {
    let billing = settings::take_billing(fields).unwrap_or(BillingMode::Provisioned);
    let throughput = settings::take_throughput(fields)?;
    match (billing, throughput) {
        (BillingMode::PayPerRequest, Some(_)) => {
            return Err(invalid_parameter_error(
                "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when \
                 BillingMode is PAY_PER_REQUEST",
            ));
        }
        (BillingMode::Provisioned, None) => return Err(settings::throughput_required_error()),
        (BillingMode::PayPerRequest, None) | (BillingMode::Provisioned, Some(_)) => {}
    }
    let attributes = key_schema::take_attributes(fields)?;
    let key = key_schema(fields, &attributes)?;
    unsupported::reject_parameters(fields, &UNSUPPORTED)?;
    let local = index_definitions::take_list(fields, "LocalSecondaryIndexes")?;
    let global = index_definitions::take_list(fields, "GlobalSecondaryIndexes")?;
    let vector_indexes = vector_definitions::take(fields, &attributes)?;
    check_keys(&attributes, &key, &local, &global, &vector_indexes)?;
    let local_indexes = index_definitions::parse_local_indexes(local, &attributes, &key)?;
    let mut global_indexes = index_definitions::parse_global_indexes(global, &attributes, billing)?;
    global_indexes.extend(vector_indexes);
    index_definitions::check_combined_limits(&local_indexes, &global_indexes)?;
    let stream =
        settings::take_stream(fields, TableOperation::Create)?.and_then(|stream| stream.view);
    let on_demand = settings::take_non_empty(fields, "OnDemandThroughput");
    let on_demand =
        settings::parse_on_demand(on_demand, billing, TableOperation::Create, Owner::Table)?;
    let warm = settings::take_non_empty(fields, "WarmThroughput");
    let default_warm_units = settings::default_warm(billing, throughput);
    let warm = settings::parse_warm(
        warm,
        default_warm_units,
        billing,
        TableOperation::Create,
        Owner::Table,
    )?;
    Ok(TableDefinition {
        attributes,
        key,
        local_indexes,
        global_indexes,
        billing,
        throughput,
        stream,
        class: settings::take_class(fields)?,
        deletion_protection: fields.take_flag("DeletionProtectionEnabled").unwrap_or(false),
        on_demand: on_demand.applied_to(OnDemandMaximum::default()),
        warm,
        encryption: settings::take_encryption(fields)?.applied_to(&None),
        ttl: None,
        overrides: std::collections::BTreeMap::new(),
        scaling: Vec::new(),
    })
}

/// Refuses undefined index key attributes, and attribute definitions that no key uses. This check precedes all other
/// validation of indexes.
fn check_keys(
    attributes: &[KeyAttribute],
    key: &KeySchema,
    local: &[IndexSpec],
    global: &[IndexSpec],
    vector: &[GlobalIndexDefinition],
) -> Result<(), ApiError> {
    local.iter().try_for_each(|entry| key_schema::check_elements(&entry.keys, attributes))?;
    global
        .iter()
        .try_for_each(|entry| key_schema::index_keys(&entry.keys, attributes).map(drop))?;
    // The distinct key attributes, in order of first use.
    let mut used: Vec<&str> = Vec::new();
    let specified =
        local.iter().chain(global).flat_map(|entry| &entry.keys).map(|entry| &entry.name);
    let specified = specified
        .chain(vector.iter().flat_map(|entry| entry.index.attributes()).map(|entry| &entry.name));
    for name in key.attributes().map(|attribute| &attribute.name).chain(specified) {
        if !used.contains(&name.as_str()) {
            used.push(name);
        }
    }
    if attributes.len() == used.len() {
        return Ok(());
    }
    if local.is_empty() && global.is_empty() && vector.is_empty() {
        return Err(invalid_parameter_error(
            "Number of attributes in KeySchema does not exactly match number of attributes \
             defined in AttributeDefinitions",
        ));
    }
    let defined: Vec<&str> = attributes.iter().map(|attribute| attribute.name.as_str()).collect();
    Err(invalid_parameter_error(format!(
        "Some AttributeDefinitions are not used. AttributeDefinitions: [{}], keys used: [{}]",
        defined.join(", "),
        used.join(", ")
    )))
}

/// Takes the region-local settings: the tags and the resource policy.
fn take_local_settings(fields: &mut Fields) -> Result<Vec<LocalChange>, ApiError> {
    let mut local_settings = Vec::new();
    let tags = tags::take(fields)?;
    if !tags.is_empty() {
        local_settings.push(LocalChange::Tag(tags));
    }
    if let Some(text) = fields.take_text("ResourcePolicy") {
        let text = resource_policy::validate_document(&text, false)?;
        local_settings.push(LocalChange::SetPolicy { text, expected: ExpectedPolicy::Any });
    }
    Ok(local_settings)
}

fn key_schema(fields: &mut Fields, attributes: &[KeyAttribute]) -> Result<KeySchema, ApiError> {
    let elements = key_schema::take_elements(fields);
    key_schema::check_elements(&elements, attributes)?;
    let mut found =
        elements.iter().filter_map(|entry| key_schema::find(attributes, &entry.name)).cloned();
    let partition = found.next().expect("at least one key element, and it is defined");
    Ok(KeySchema { partition, sort: found.next() })
}
