//! `ReplicaUpdates` of UpdateTable: adding and removing replicas, and per-replica overrides.
//!
//! Overrides are stored with the table in every region, so that every region reports them all and
//! applies its own. As in DynamoDB, a replica's key is specified when the replica is added and is
//! never changed here.
//!
//! Tested by `regions/replicas.txt` and `api_tests/tables/replicas.rs`; the texts are the service's.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_control::region::{Setting, TableRecord, TableSettings};
use meridian_control::replica_settings::{ReadOverride, ReplicaOverrides};
use meridian_control::table::{
    BillingMode, Encryption, ReplicaStatus, StreamView, TableClass, TableStatus,
};
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, ReplicaChange};
use crate::errors::{change, in_use, invalid, invalid_parameter, replica_exists};
use crate::global_tables::version_2017;
use crate::import_export::jobs::denied;
use crate::request::context::RequestContext;
use crate::request::unsupported;
use crate::tables::describe::is_own_key;
use crate::tables::{named_keys, settings};

/// What a request asks of the replicas.
pub enum ReplicaUpdates {
    /// Nothing.
    None,
    /// Replicas come or go; with the settings of those that come, by region.
    Members(Vec<ReplicaChange>, BTreeMap<String, Asked>),
    /// Replicas get settings of their own, by region.
    Overrides(BTreeMap<String, Asked>),
}

/// The settings that one replica is asked to have.
pub struct Asked {
    read: AskedRead,
    class: Option<TableClass>,
    indexes: BTreeMap<String, AskedRead>,
    /// `KMSMasterKeyId`.
    key: Option<String>,
}

/// The read capacity that a table or an index is asked to have in one region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct AskedRead {
    provisioned: Setting<u64>,
    on_demand: Setting<u64>,
}

enum Action {
    Create(String, Asked),
    Update(String, Asked),
    Delete(String),
}

/// Takes `ReplicaUpdates`.
pub fn take(fields: &mut Fields) -> Result<ReplicaUpdates, ApiError> {
    let updates = fields.take_list("ReplicaUpdates").unwrap_or_default();
    let (mut members, mut overrides, mut of_new) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    for update in updates {
        match action(update.into_fields())? {
            Action::Create(region, asked) => {
                // The same twice counts as one.
                let create = ReplicaChange::Create(region.clone());
                if !members.contains(&create) {
                    members.push(create);
                }
                of_new.insert(region, asked);
            }
            Action::Delete(region) => members.push(ReplicaChange::Delete(region)),
            Action::Update(region, asked) => {
                if overrides.insert(region, asked).is_some() {
                    return Err(twice());
                }
            }
        }
    }
    match (members.is_empty(), overrides.is_empty()) {
        (true, true) => Ok(ReplicaUpdates::None),
        (false, true) => Ok(ReplicaUpdates::Members(members, of_new)),
        (true, false) => Ok(ReplicaUpdates::Overrides(overrides)),
        (false, false) => Err(mixed()),
    }
}

pub fn mixed() -> ApiError {
    invalid("Update table operation with more than one type of replica actions not allowed.")
}

fn no_action() -> ApiError {
    invalid("There are no actions specified in the Replica Update Action of the request.")
}

/// Says that one region is named twice.
fn twice() -> ApiError {
    invalid(
        "Update table operation with more than one create or delete replica actions not allowed",
    )
}

fn action(mut update: Fields) -> Result<Action, ApiError> {
    unsupported::parameters(&update, &["Disassociate"])?;
    let create = update.take_fields("Create");
    let change = update.take_fields("Update");
    match (create, change, update.take_fields("Delete")) {
        (Some(mut create), None, None) => {
            let region = create.take_text("RegionName").unwrap_or_default();
            Ok(Action::Create(region, Asked::take(create)?))
        }
        (None, Some(mut change), None) => {
            let region = change.take_text("RegionName").unwrap_or_default();
            let asked = Asked::take(change)?;
            if asked.is_empty() { Err(no_action()) } else { Ok(Action::Update(region, asked)) }
        }
        (None, None, Some(mut delete)) => {
            Ok(Action::Delete(delete.take_text("RegionName").unwrap_or_default()))
        }
        (None, None, None) => Err(no_action()),
        _ => Err(mixed()),
    }
}

impl Asked {
    fn take(mut fields: Fields) -> Result<Self, ApiError> {
        let mut indexes = BTreeMap::new();
        for node in fields.take_list("GlobalSecondaryIndexes").unwrap_or_default() {
            let mut index = node.into_fields();
            let name = index.take_text("IndexName").unwrap_or_default();
            indexes.insert(name, AskedRead::take(&mut index)?);
        }
        Ok(Asked {
            read: AskedRead::take(&mut fields)?,
            class: settings::class_member(&mut fields, "TableClassOverride")?,
            indexes,
            key: fields.take_text("KMSMasterKeyId"),
        })
    }

    /// True when it asks for nothing, or for nothing of an index.
    fn is_empty(&self) -> bool {
        let names_none = self.class.is_none() && self.indexes.is_empty() && self.key.is_none();
        names_none && self.read.is_empty() || self.indexes.values().any(AskedRead::is_empty)
    }

    /// What a new replica has of its own. What it cannot have is passed over, as on the service.
    fn of_new(self) -> ReplicaOverrides {
        let mut own = ReplicaOverrides { class: self.class, key: self.key, ..Default::default() };
        self.read.over(&mut own.read);
        for (name, read) in self.indexes {
            read.over(own.indexes.entry(name).or_default());
        }
        own
    }
}

impl AskedRead {
    fn take(fields: &mut Fields) -> Result<Self, ApiError> {
        Ok(AskedRead {
            provisioned: units(fields, "ProvisionedThroughputOverride", "ReadCapacityUnits")?,
            on_demand: units(fields, "OnDemandThroughputOverride", "MaxReadRequestUnits")?,
        })
    }

    fn is_empty(&self) -> bool {
        self.provisioned.is_keep() && self.on_demand.is_keep()
    }

    fn over(&self, known: &mut ReadOverride) {
        known.provisioned = self.provisioned.applied_to(&known.provisioned);
        known.on_demand = self.on_demand.applied_to(&known.on_demand);
    }
}

/// An on-demand maximum of -1 is none, as for the table.
fn units(fields: &mut Fields, structure: &str, member: &str) -> Result<Setting<u64>, ApiError> {
    let over = fields.take_fields(structure);
    let Some(units) = over.and_then(|mut over| over.take_number(member)) else {
        return Ok(Setting::Keep);
    };
    match u64::try_from(units) {
        Ok(units) if settings::are_units(units) => Ok(Setting::Set(units)),
        Err(_) if units == -1 => Ok(Setting::Unset),
        Ok(_) | Err(_) => {
            Err(invalid(format!("Given value {units} for {member} is out of bounds")))
        }
    }
}

impl ReplicaUpdates {
    /// True when nothing is asked.
    pub fn is_none(&self) -> bool {
        match self {
            ReplicaUpdates::None => true,
            ReplicaUpdates::Members(..) | ReplicaUpdates::Overrides(_) => false,
        }
    }
}

/// Refuses a region that there is not.
pub fn check_region(region: &str, backend: &dyn Backend) -> Result<(), ApiError> {
    if backend.has_region(region) {
        return Ok(());
    }
    Err(invalid(format!(
        "Region {region} is not supported. The latest version of global tables are only supported in \
         the following regions: [{}]",
        backend.regions().join(", ")
    )))
}

/// Refuses members that cannot come or go.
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
            return Err(local());
        }
        match replica {
            ReplicaChange::Create(_) if region.is_empty() => return Err(denied()),
            ReplicaChange::Create(_) if is_being_added(table, region) => {
                let known = version_2017::exists(table);
                return Err(ApiError::ResourceInUse(known));
            }
            ReplicaChange::Create(_) if is_replica(table, region) => {
                return Err(replica_exists(&table.name));
            }
            ReplicaChange::Create(_) => check_region(region, backend)?,
            // A region that left the group may still be named.
            ReplicaChange::Delete(_) if is_replica(table, region) => {}
            ReplicaChange::Delete(_) => {
                check_region(region, backend)?;
                return Err(no_member(region));
            }
        }
        if regions.contains(&region) {
            return Err(twice());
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
    of_new: BTreeMap<String, Asked>,
) -> Result<Arc<TableRecord>, ApiError> {
    let adds = changes.iter().any(ReplicaChange::is_create);
    let update = async {
        let changed = backend.update_replicas(&table.name, changes).await;
        changed.map_err(|error| change(error, &table.name))
    };
    if adds { with_settings(backend, table, of_new, update).await } else { update.await }
}

/// Performs a change that adds replicas, and applies their settings. As in DynamoDB, a table gets a stream with its
/// first replica, and keeps it from then on.
pub async fn with_settings(
    backend: &dyn Backend,
    table: &TableRecord,
    mut of_new: BTreeMap<String, Asked>,
    addition: impl Future<Output = Result<Arc<TableRecord>, ApiError>>,
) -> Result<Arc<TableRecord>, ApiError> {
    let name = &table.name;
    let encryption = table.definition.encryption.as_ref();
    of_new.values().try_for_each(|asked| check_key(asked.key.as_deref(), encryption))?;
    for (region, asked) in &mut of_new {
        named_keys::choose(backend, region, &mut asked.key)?;
    }
    let changed = addition.await?;
    let own = of_new.into_iter().map(|(region, asked)| (region, asked.of_new()));
    let settings = TableSettings {
        stream: match changed.definition.stream {
            None => Setting::Set(StreamView::NewAndOldImages),
            Some(_) => Setting::Keep,
        },
        overrides: own.filter(|(_, own)| *own != ReplicaOverrides::default()).collect(),
        ..TableSettings::default()
    };
    if settings.is_empty() {
        return Ok(changed);
    }
    // The replicas are there by now: that nothing was applied would be wrong.
    backend.update_table(name, settings).await.map_err(|_| ApiError::InternalServerError)
}

/// Refuses the key of a replica that does not go with the table's. One that is not stated is the table's.
fn check_key(key: Option<&str>, encryption: Option<&Encryption>) -> Result<(), ApiError> {
    match (key, encryption) {
        (None, _) => Ok(()),
        (Some(_), None) => Err(no_key()),
        (Some(key), Some(table)) if is_own_key(Some(key)) == is_own_key(table.key.as_deref()) => {
            Ok(())
        }
        (Some(_), Some(_)) => Err(invalid_parameter(
            "All replica keys must either be Customer Managed CMK or AWS Managed CMK.",
        )),
    }
}

/// The service says this also where no key may be named.
fn no_key() -> ApiError {
    invalid_parameter("KMSMasterKeyId must be specified for each replica.")
}

/// Gives a replica with a key of its own another one of its own; the others keep theirs.
pub fn change_own_key(settings: &mut TableSettings, table: &TableRecord, region: &str) {
    let own = table.definition.overrides.get(region).filter(|own| own.key.is_some());
    let (Some(own), Setting::Set(Encryption { key })) = (own, &settings.encryption) else { return };
    if !is_own_key(key.as_deref()) {
        let own = ReplicaOverrides { key: key.clone(), ..own.clone() };
        settings.overrides.insert(region.to_owned(), own);
        settings.encryption = Setting::Keep;
    }
}

fn local() -> ApiError {
    invalid(
        "Cannot add or delete the local region through ReplicaUpdates. Use CreateTable, \
         DeleteTable, or UpdateTable as required.",
    )
}

fn no_member(region: &str) -> ApiError {
    invalid(format!(
        "Update global table operation failed because one or more replicas were not part of the \
         global table. Please retry the request without these replicas: [{region}]."
    ))
}

/// What the overrides change of the table's settings.
pub fn settings(
    asked: BTreeMap<String, Asked>,
    table: &TableRecord,
    context: &RequestContext,
) -> Result<TableSettings, ApiError> {
    let mut overrides = BTreeMap::new();
    for (region, asked) in asked {
        if asked.key.is_some() {
            return Err(no_key());
        }
        if region == context.region {
            return Err(local());
        }
        let replicas = table.global.as_ref().map(|global| &global.replicas);
        match replicas.and_then(|replicas| replicas.get(&region)) {
            None => return Err(no_member(&region)),
            Some(ReplicaStatus::Active) => {}
            Some(_) => return Err(in_use(TableStatus::Updating, &table.name)),
        }
        check_billing(&asked, table)?;
        let known = table.definition.overrides.get(&region).cloned().unwrap_or_default();
        let merged = merged(asked, known, table)?;
        overrides.insert(region, merged);
    }
    Ok(TableSettings { overrides, ..TableSettings::default() })
}

/// Refuses capacity of the other billing mode.
fn check_billing(asked: &Asked, table: &TableRecord) -> Result<(), ApiError> {
    let all = || std::iter::once(&asked.read).chain(asked.indexes.values());
    match table.definition.billing {
        BillingMode::PayPerRequest if all().any(|read| !read.provisioned.is_keep()) => {
            Err(invalid(
                "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when \
                 BillingMode is PAY_PER_REQUEST",
            ))
        }
        BillingMode::Provisioned if all().any(|read| !read.on_demand.is_keep()) => Err(invalid(
            "MaxReadRequestUnits for OnDemandThroughput cannot be specified when the table \
                 BillingMode is PROVISIONED",
        )),
        BillingMode::PayPerRequest | BillingMode::Provisioned => Ok(()),
    }
}

/// Each setting for itself; what the request does not name stays.
fn merged(
    asked: Asked,
    mut known: ReplicaOverrides,
    table: &TableRecord,
) -> Result<ReplicaOverrides, ApiError> {
    asked.read.over(&mut known.read);
    known.class = asked.class.or(known.class);
    for (name, read) in asked.indexes {
        if !table.definition.global_secondary_indexes().any(|it| it.index.name == name) {
            return Err(ApiError::ResourceNotFound(format!(
                "Requested resource not found: Index {name} for table {}",
                table.name
            )));
        }
        read.over(known.indexes.entry(name).or_default());
    }
    Ok(known)
}
