//! `ReplicaUpdates` of UpdateTable: adding and removing replicas, and per-replica overrides.
//!
//! Overrides are stored with the table in every region, so that every region reports them all and
//! applies its own. As in DynamoDB, a replica's key is specified when the replica is added and is
//! never changed here.
//!
//! Tested by `regions/replicas.txt` and `api_tests/tables/replicas.rs`. The error messages are DynamoDB's.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_control::region::{Setting, TableRecord, TableSettings};
use meridian_control::replica_settings::{ReadOverride, ReplicaOverrides};
use meridian_control::table::{
    BillingMode, Encryption, ReplicaStatus, StreamView, TableClass, TableStatus,
};
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, ReplicaChange};
use crate::errors::{
    invalid_parameter_error, replica_exists_error, table_change_error, table_status_error,
    validation_error,
};
use crate::global_tables::version_2017;
use crate::import_export::jobs::access_denied_error;
use crate::request::context::RequestContext;
use crate::request::unsupported;
use crate::tables::describe::is_aws_managed_key;
use crate::tables::{named_keys, settings};

/// The replica changes that a request specifies.
pub enum ReplicaUpdates {
    /// The request changes no replica.
    None,
    /// Adds or removes replicas. The map contains the settings of the new replicas, by region.
    Members(Vec<ReplicaChange>, BTreeMap<String, ReplicaSettings>),
    /// Changes the overrides of replicas, by region.
    Overrides(BTreeMap<String, ReplicaSettings>),
}

/// The requested settings of one replica.
pub struct ReplicaSettings {
    read: ReadCapacityUpdate,
    class: Option<TableClass>,
    indexes: BTreeMap<String, ReadCapacityUpdate>,
    /// `KMSMasterKeyId`.
    key: Option<String>,
}

/// The requested read capacity of a table or an index in one region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ReadCapacityUpdate {
    provisioned: Setting<u64>,
    on_demand: Setting<u64>,
}

enum Action {
    Create(String, ReplicaSettings),
    Update(String, ReplicaSettings),
    Delete(String),
}

/// Takes `ReplicaUpdates`.
pub fn take(fields: &mut Fields) -> Result<ReplicaUpdates, ApiError> {
    let updates = fields.take_list("ReplicaUpdates").unwrap_or_default();
    let mut members = Vec::new();
    let mut overrides = BTreeMap::new();
    let mut new_replicas = BTreeMap::new();
    for update in updates {
        match parse_action(update.into_fields())? {
            Action::Create(region, requested) => {
                // A duplicate `Create` is ignored.
                let create = ReplicaChange::Create(region.clone());
                if !members.contains(&create) {
                    members.push(create);
                }
                new_replicas.insert(region, requested);
            }
            Action::Delete(region) => members.push(ReplicaChange::Delete(region)),
            Action::Update(region, requested) => {
                if overrides.insert(region, requested).is_some() {
                    return Err(duplicate_region_error());
                }
            }
        }
    }
    match (members.is_empty(), overrides.is_empty()) {
        (true, true) => Ok(ReplicaUpdates::None),
        (false, true) => Ok(ReplicaUpdates::Members(members, new_replicas)),
        (true, false) => Ok(ReplicaUpdates::Overrides(overrides)),
        (false, false) => Err(mixed_actions_error()),
    }
}

pub fn mixed_actions_error() -> ApiError {
    validation_error(
        "Update table operation with more than one type of replica actions not allowed.",
    )
}

fn no_action_error() -> ApiError {
    validation_error("There are no actions specified in the Replica Update Action of the request.")
}

/// The error for a region that is named twice.
fn duplicate_region_error() -> ApiError {
    validation_error(
        "Update table operation with more than one create or delete replica actions not allowed",
    )
}

fn parse_action(mut update: Fields) -> Result<Action, ApiError> {
    unsupported::reject_parameters(&update, &["Disassociate"])?;
    let create = update.take_fields("Create");
    let change = update.take_fields("Update");
    match (create, change, update.take_fields("Delete")) {
        (Some(mut create), None, None) => {
            let region = create.take_text("RegionName").unwrap_or_default();
            Ok(Action::Create(region, ReplicaSettings::take(create)?))
        }
        (None, Some(mut change), None) => {
            let region = change.take_text("RegionName").unwrap_or_default();
            let requested = ReplicaSettings::take(change)?;
            if requested.is_empty() {
                Err(no_action_error())
            } else {
                Ok(Action::Update(region, requested))
            }
        }
        (None, None, Some(mut delete)) => {
            Ok(Action::Delete(delete.take_text("RegionName").unwrap_or_default()))
        }
        (None, None, None) => Err(no_action_error()),
        _ => Err(mixed_actions_error()),
    }
}

impl ReplicaSettings {
    fn take(mut fields: Fields) -> Result<Self, ApiError> {
        let mut indexes = BTreeMap::new();
        for node in fields.take_list("GlobalSecondaryIndexes").unwrap_or_default() {
            let mut index = node.into_fields();
            let name = index.take_text("IndexName").unwrap_or_default();
            indexes.insert(name, ReadCapacityUpdate::take(&mut index)?);
        }
        Ok(ReplicaSettings {
            read: ReadCapacityUpdate::take(&mut fields)?,
            class: settings::take_class_member(&mut fields, "TableClassOverride")?,
            indexes,
            key: fields.take_text("KMSMasterKeyId"),
        })
    }

    /// Whether the request changes nothing, or names an index without changing it.
    fn is_empty(&self) -> bool {
        let has_no_settings = self.class.is_none() && self.indexes.is_empty() && self.key.is_none();
        has_no_settings && self.read.is_empty()
            || self.indexes.values().any(ReadCapacityUpdate::is_empty)
    }

    /// The overrides of a new replica. As in DynamoDB, settings that do not apply are ignored.
    fn into_overrides(self) -> ReplicaOverrides {
        let mut replica_overrides =
            ReplicaOverrides { class: self.class, key: self.key, ..Default::default() };
        self.read.apply_to(&mut replica_overrides.read);
        for (name, read) in self.indexes {
            read.apply_to(replica_overrides.indexes.entry(name).or_default());
        }
        replica_overrides
    }
}

impl ReadCapacityUpdate {
    fn take(fields: &mut Fields) -> Result<Self, ApiError> {
        Ok(ReadCapacityUpdate {
            provisioned: take_units(fields, "ProvisionedThroughputOverride", "ReadCapacityUnits")?,
            on_demand: take_units(fields, "OnDemandThroughputOverride", "MaxReadRequestUnits")?,
        })
    }

    fn is_empty(&self) -> bool {
        self.provisioned.is_keep() && self.on_demand.is_keep()
    }

    fn apply_to(&self, existing: &mut ReadOverride) {
        existing.provisioned = self.provisioned.applied_to(&existing.provisioned);
        existing.on_demand = self.on_demand.applied_to(&existing.on_demand);
    }
}

/// As for the table, -1 removes an on-demand maximum.
fn take_units(
    fields: &mut Fields,
    structure: &str,
    member: &str,
) -> Result<Setting<u64>, ApiError> {
    let nested = fields.take_fields(structure);
    let Some(units) = nested.and_then(|mut nested| nested.take_number(member)) else {
        return Ok(Setting::Keep);
    };
    match u64::try_from(units) {
        Ok(units) if settings::is_valid_limit(units) => Ok(Setting::Set(units)),
        Err(_) if units == -1 => Ok(Setting::Unset),
        Ok(_) | Err(_) => {
            Err(validation_error(format!("Given value {units} for {member} is out of bounds")))
        }
    }
}

impl ReplicaUpdates {
    /// Whether the request changes no replica.
    pub fn is_none(&self) -> bool {
        match self {
            ReplicaUpdates::None => true,
            ReplicaUpdates::Members(..) | ReplicaUpdates::Overrides(_) => false,
        }
    }
}

/// Refuses an unknown region.
pub fn check_region(region: &str, backend: &dyn Backend) -> Result<(), ApiError> {
    if backend.has_region(region) {
        return Ok(());
    }
    Err(validation_error(format!(
        "Region {region} is not supported. The latest version of global tables are only supported in \
         the following regions: [{}]",
        backend.regions().join(", ")
    )))
}

/// Refuses replicas that cannot be added or removed.
pub fn check_members(
    changes: &[ReplicaChange],
    table: &TableRecord,
    backend: &dyn Backend,
    context: &RequestContext,
) -> Result<(), ApiError> {
    let mut regions = Vec::new();
    for replica in changes {
        let region = replica.region();
        if region == context.region {
            return Err(local_region_error());
        }
        match replica {
            ReplicaChange::Create(_) if region.is_empty() => return Err(access_denied_error()),
            ReplicaChange::Create(_) if is_being_added(table, region) => {
                let existing = version_2017::already_exists_message(table);
                return Err(ApiError::ResourceInUse(existing));
            }
            ReplicaChange::Create(_) if is_replica(table, region) => {
                return Err(replica_exists_error(&table.name));
            }
            ReplicaChange::Create(_) => check_region(region, backend)?,
            // A region that left the group may still be named.
            ReplicaChange::Delete(_) if is_replica(table, region) => {}
            ReplicaChange::Delete(_) => {
                check_region(region, backend)?;
                return Err(not_a_replica_error(region));
            }
        }
        if regions.contains(&region) {
            return Err(duplicate_region_error());
        }
        regions.push(region);
    }
    Ok(())
}

fn is_replica(table: &TableRecord, region: &str) -> bool {
    status_of(table, region).is_some()
}

fn is_being_added(table: &TableRecord, region: &str) -> bool {
    status_of(table, region) == Some(ReplicaStatus::Creating)
}

fn status_of(table: &TableRecord, region: &str) -> Option<ReplicaStatus> {
    table.global.as_ref()?.replicas.get(region).copied()
}

/// Adds and removes replicas of an eventually consistent table.
pub async fn change_members(
    backend: &dyn Backend,
    table: &TableRecord,
    changes: Vec<ReplicaChange>,
    new_replicas: BTreeMap<String, ReplicaSettings>,
) -> Result<Arc<TableRecord>, ApiError> {
    let adds = changes.iter().any(ReplicaChange::is_create);
    let update = async {
        let changed = backend.update_replicas(&table.name, changes).await;
        changed.map_err(|error| table_change_error(error, &table.name))
    };
    if adds {
        add_replicas_with_settings(backend, table, new_replicas, update).await
    } else {
        update.await
    }
}

/// Performs a change that adds replicas, and applies their settings. As in DynamoDB, a table gets a stream with its
/// first replica, and keeps it from then on.
pub async fn add_replicas_with_settings(
    backend: &dyn Backend,
    table: &TableRecord,
    mut new_replicas: BTreeMap<String, ReplicaSettings>,
    addition: impl Future<Output = Result<Arc<TableRecord>, ApiError>>,
) -> Result<Arc<TableRecord>, ApiError> {
    let name = &table.name;
    let encryption = table.definition.encryption.as_ref();
    new_replicas
        .values()
        .try_for_each(|requested| check_key(requested.key.as_deref(), encryption))?;
    for (region, requested) in &mut new_replicas {
        named_keys::resolve_key(backend, region, &mut requested.key)?;
    }
    let changed = addition.await?;
    let replica_overrides =
        new_replicas.into_iter().map(|(region, requested)| (region, requested.into_overrides()));
    let settings = TableSettings {
        stream: match changed.definition.stream {
            None => Setting::Set(StreamView::NewAndOldImages),
            Some(_) => Setting::Keep,
        },
        overrides: replica_overrides
            .filter(|(_, replica_overrides)| *replica_overrides != ReplicaOverrides::default())
            .collect(),
        ..TableSettings::default()
    };
    if settings.is_empty() {
        return Ok(changed);
    }
    // The replicas already exist, so the error must not claim that nothing was applied.
    backend.update_table(name, settings).await.map_err(|_| ApiError::InternalServerError)
}

/// Refuses a replica key that is incompatible with the table's key. A replica without a key uses the table's.
fn check_key(key: Option<&str>, encryption: Option<&Encryption>) -> Result<(), ApiError> {
    match (key, encryption) {
        (None, _) => Ok(()),
        (Some(_), None) => Err(replica_key_error()),
        (Some(key), Some(table))
            if is_aws_managed_key(Some(key)) == is_aws_managed_key(table.key.as_deref()) =>
        {
            Ok(())
        }
        (Some(_), Some(_)) => Err(invalid_parameter_error(
            "All replica keys must either be Customer Managed CMK or AWS Managed CMK.",
        )),
    }
}

/// DynamoDB also returns this message where a key must not be specified.
fn replica_key_error() -> ApiError {
    invalid_parameter_error("KMSMasterKeyId must be specified for each replica.")
}

/// Applies a new customer managed key only to this replica, if the replica already overrides the key. The other
/// replicas keep their keys.
pub fn apply_key_to_local_replica(settings: &mut TableSettings, table: &TableRecord, region: &str) {
    let replica_overrides = table
        .definition
        .overrides
        .get(region)
        .filter(|replica_overrides| replica_overrides.key.is_some());
    let Some(replica_overrides) = replica_overrides else { return };
    let Setting::Set(Encryption { key }) = &settings.encryption else { return };
    if !is_aws_managed_key(key.as_deref()) {
        let replica_overrides = ReplicaOverrides { key: key.clone(), ..replica_overrides.clone() };
        settings.overrides.insert(region.to_owned(), replica_overrides);
        settings.encryption = Setting::Keep;
    }
}

fn local_region_error() -> ApiError {
    validation_error(
        "Cannot add or delete the local region through ReplicaUpdates. Use CreateTable, \
         DeleteTable, or UpdateTable as required.",
    )
}

fn not_a_replica_error(region: &str) -> ApiError {
    validation_error(format!(
        "Update global table operation failed because one or more replicas were not part of the \
         global table. Please retry the request without these replicas: [{region}]."
    ))
}

/// Converts the requested overrides to a change of the table's settings.
pub fn override_settings(
    requested: BTreeMap<String, ReplicaSettings>,
    table: &TableRecord,
    context: &RequestContext,
) -> Result<TableSettings, ApiError> {
    let mut overrides = BTreeMap::new();
    for (region, requested) in requested {
        if requested.key.is_some() {
            return Err(replica_key_error());
        }
        if region == context.region {
            return Err(local_region_error());
        }
        let replicas = table.global.as_ref().map(|global| &global.replicas);
        match replicas.and_then(|replicas| replicas.get(&region)) {
            None => return Err(not_a_replica_error(&region)),
            Some(ReplicaStatus::Active) => {}
            Some(_) => return Err(table_status_error(TableStatus::Updating, &table.name)),
        }
        check_billing(&requested, table)?;
        let existing = table.definition.overrides.get(&region).cloned().unwrap_or_default();
        let merged = merge_overrides(requested, existing, table)?;
        overrides.insert(region, merged);
    }
    Ok(TableSettings { overrides, ..TableSettings::default() })
}

/// Refuses capacity settings that do not match the billing mode.
fn check_billing(requested: &ReplicaSettings, table: &TableRecord) -> Result<(), ApiError> {
    let all = || std::iter::once(&requested.read).chain(requested.indexes.values());
    match table.definition.billing {
        BillingMode::PayPerRequest if all().any(|read| !read.provisioned.is_keep()) => {
            Err(validation_error(
                "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when \
                 BillingMode is PAY_PER_REQUEST",
            ))
        }
        BillingMode::Provisioned if all().any(|read| !read.on_demand.is_keep()) => {
            Err(validation_error(
                "MaxReadRequestUnits for OnDemandThroughput cannot be specified when the table \
                 BillingMode is PROVISIONED",
            ))
        }
        BillingMode::PayPerRequest | BillingMode::Provisioned => Ok(()),
    }
}

/// Merges the requested overrides into the existing ones. Settings that the request omits are unchanged.
fn merge_overrides(
    requested: ReplicaSettings,
    mut existing: ReplicaOverrides,
    table: &TableRecord,
) -> Result<ReplicaOverrides, ApiError> {
    requested.read.apply_to(&mut existing.read);
    existing.class = requested.class.or(existing.class);
    for (name, read) in requested.indexes {
        if !table.definition.global_secondary_indexes().any(|it| it.index.name == name) {
            return Err(ApiError::ResourceNotFound(format!(
                "Requested resource not found: Index {name} for table {}",
                table.name
            )));
        }
        read.apply_to(existing.indexes.entry(name).or_default());
    }
    Ok(existing)
}
