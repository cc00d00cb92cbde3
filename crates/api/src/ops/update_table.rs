//! UpdateTable: billing, throughput, stream, class, deletion protection, global indexes, or replicas.
//!
//! Tested by the golden transcripts.

use std::collections::BTreeMap;

use meridian_control::region::{Setting, TableRecord, TableSettings};
use meridian_control::table::{
    BillingMode, Encryption, OnDemandMaximum, TableClass, TableStatus, Throughput,
};
use meridian_model::KeyAttribute;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::{
    RequestError, invalid_parameter_error, table_change_error, table_not_found_error,
    validation_error,
};
use crate::global_tables::replica_updates::{self, ReplicaUpdates};
use crate::global_tables::strong::ModeUpdate;
use crate::indexes::index_updates::{self, IndexUpdate};
use crate::indexes::vector_definitions;
use crate::request::context::RequestContext;
use crate::request::unsupported;
use crate::tables::describe::encryption_key;
use crate::tables::settings::{Owner, StreamSetting, TableOperation};
use crate::tables::{
    change_limits, describe, in_use, key_schema, named_keys, quotas, settings, table_lookup,
};

const UNSUPPORTED: [&str; 2] =
    ["GlobalTableSettingsReplicationMode", "DisassociationProtectionEnabled"];

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, RequestError> {
    unsupported::reject_parameters(&fields, &UNSUPPORTED)?;
    let name = table_lookup::take_name(&mut fields);
    let mode = ModeUpdate::take(&mut fields)?;
    let replicas = replica_updates::take(&mut fields)?;
    let requested = TableUpdate::take(&mut fields)?;
    if replicas.is_none() && requested.is_empty() {
        // As in DynamoDB, the message omits `MultiRegionConsistency` if the request has it.
        let consistency = if mode.names_consistency() { "" } else { "MultiRegionConsistency, " };
        return Err(validation_error(format!(
            "At least one of ProvisionedThroughput, BillingMode, UpdateStreamEnabled, \
             GlobalSecondaryIndexUpdates, SSESpecification, ReplicaUpdates, \
             MultiAccountReplicaReady, ReplicaTransitRoleArn, {consistency}\
             DeletionProtectionEnabled, OnDemandThroughput, WarmThroughput or TableClass is required",
        )).into());
    }
    mode.check(&replicas, !requested.is_empty())?;
    requested.check_together(!replicas.is_none())?;
    let existing = backend.table(&name).ok_or_else(|| table_not_found_error(&name))?;
    in_use::check(&existing, &requested.requested_changes(!replicas.is_none()))?;
    let has_class = requested.class.is_some();
    let table = match replicas {
        ReplicaUpdates::None => {
            let stops_stream = requested.stream.is_some_and(|stream| stream.view.is_none());
            if stops_stream && existing.global.is_some() {
                return Err(invalid_parameter_error(
                    "Disabling Stream is not allowed for a Global Table replica.",
                )
                .into());
            }
            let local = existing.in_region(&context.region);
            let mut settings = requested.settings(&local, context, backend.now_ms())?;
            vector_definitions::check(&settings.applied_to(&local.definition))?;
            if let Setting::Set(requested) = &mut settings.encryption {
                named_keys::resolve_replacement(backend, &context.region, &mut requested.key)?;
            }
            replica_updates::apply_key_to_local_replica(&mut settings, &existing, &context.region);
            backend
                .update_table(&name, settings)
                .await
                .map_err(|error| table_change_error(error, &name))?
        }
        ReplicaUpdates::Members(changes, new_replicas) => {
            mode.change_members(backend, context, &existing, changes, new_replicas).await?
        }
        ReplicaUpdates::Overrides(overrides) => {
            let settings = replica_updates::override_settings(overrides, &existing, context)?;
            backend
                .update_table(&name, settings)
                .await
                .map_err(|error| table_change_error(error, &name))?
        }
    };
    let size = backend.table_size(&table).await;
    let mut described = TableRecord::clone(&table);
    if has_class {
        // As in DynamoDB, the status is UPDATING even if the class is unchanged.
        described.status = TableStatus::Updating;
    }
    Ok(describe::update_response(context, &existing, &described, size))
}

/// The settings that a request changes.
struct TableUpdate {
    billing: Option<BillingMode>,
    throughput: Option<Throughput>,
    stream: Option<StreamSetting>,
    class: Option<TableClass>,
    deletion_protection: Option<bool>,
    on_demand: Option<Fields>,
    warm: Option<Fields>,
    encryption: Setting<Encryption>,
    /// Attribute definitions belong to new indexes; on their own they change nothing.
    attributes: Vec<KeyAttribute>,
    indexes: Vec<IndexUpdate>,
    /// Whether `GlobalSecondaryIndexUpdates` is present but empty.
    has_empty_index_list: bool,
}

impl TableUpdate {
    fn take(fields: &mut Fields) -> Result<Self, ApiError> {
        let has_indexes = fields.has("GlobalSecondaryIndexUpdates");
        let indexes = index_updates::take(fields)?;
        Ok(TableUpdate {
            has_empty_index_list: has_indexes && indexes.is_empty(),
            attributes: key_schema::take_attributes(fields)?,
            indexes,
            billing: settings::take_billing(fields),
            throughput: settings::take_throughput(fields)?,
            stream: settings::take_stream(fields, TableOperation::Update)?,
            class: settings::take_class(fields)?,
            deletion_protection: fields.take_flag("DeletionProtectionEnabled"),
            on_demand: settings::take_non_empty(fields, "OnDemandThroughput"),
            warm: settings::take_non_empty(fields, "WarmThroughput"),
            encryption: settings::take_encryption(fields)?,
        })
    }

    fn is_empty(&self) -> bool {
        let TableUpdate {
            billing,
            throughput,
            stream,
            class,
            deletion_protection,
            on_demand,
            warm,
            encryption,
            attributes: _,
            indexes,
            has_empty_index_list: _,
        } = self;
        indexes.is_empty()
            && billing.is_none()
            && throughput.is_none()
            && stream.is_none()
            && class.is_none()
            && deletion_protection.is_none()
            && on_demand.is_none()
            && warm.is_none()
            && encryption.is_keep()
    }

    /// The requested changes that can conflict with a change in progress.
    fn requested_changes(&self, replicas: bool) -> in_use::RequestedChanges {
        in_use::RequestedChanges {
            iops: self.throughput.is_some() || self.billing.is_some(),
            stream: self.stream.is_some(),
            class: self.class.is_some(),
            on_demand: self.on_demand.is_some(),
            replicas,
            indexes: self.indexes.iter().map(IndexUpdate::named).collect(),
        }
    }

    /// Refuses changes that DynamoDB does not allow in the same request.
    fn check_together(&self, has_replicas: bool) -> Result<(), ApiError> {
        let must_be_alone = |change_name: &str| {
            Err(invalid_parameter_error(format!(
                "{change_name} must be the only operation in the request"
            )))
        };
        if self.has_empty_index_list {
            return Err(invalid_parameter_error("List of GlobalSecondaryIndexUpdates is empty"));
        }
        let changes_iops = self.throughput.is_some() || self.billing.is_some();
        let count = [
            has_replicas,
            !self.encryption.is_keep(),
            self.class.is_some(),
            self.deletion_protection.is_some(),
            self.warm.is_some(),
            self.on_demand.is_some(),
            self.stream.is_some(),
            changes_iops,
            !self.indexes.is_empty(),
        ];
        if count.into_iter().filter(|is_asked| *is_asked).count() == 1 {
            return self.check_iops();
        }
        if has_replicas {
            return must_be_alone("Replica modification");
        }
        if !self.encryption.is_keep() {
            return must_be_alone("Server-Side Encryption modification");
        }
        if self.class.is_some() {
            return must_be_alone("TableClass modification");
        }
        if self.deletion_protection.is_some() {
            return must_be_alone("DeletionProtection modification");
        }
        if self.warm.is_some() {
            if self.indexes.iter().any(|update| matches!(update, IndexUpdate::Create(_))) {
                return Err(invalid_parameter_error(
                    "Create global secondary index cannot be specified when updating \
                     WarmThroughput",
                ));
            }
            return must_be_alone("WarmThroughput");
        }
        let has_other_changes = self.stream.is_some() || !self.indexes.is_empty();
        if self.on_demand.is_some() && (has_other_changes || self.billing.is_none()) {
            return Err(invalid_parameter_error(
                "OnDemandThroughput can only be combined with BillingMode in an UpdateTable request",
            ));
        }
        self.check_iops()
    }

    /// Refuses changes that cannot be combined with a change of the provisioned throughput or of the stream.
    fn check_iops(&self) -> Result<(), ApiError> {
        let provisions = self.billing == Some(BillingMode::Provisioned);
        if self.stream.is_some() && (self.throughput.is_some() || provisions) {
            return Err(invalid_parameter_error(
                "You cannot modify stream status while updating table IOPS",
            ));
        }
        let is_online = |update: &IndexUpdate| !matches!(update, IndexUpdate::Update(_));
        if !self.indexes.iter().any(is_online) {
            return Ok(());
        }
        if self.throughput.is_some() {
            return Err(invalid_parameter_error(
                "You cannot create or delete index while updating table IOPS",
            ));
        }
        if self.stream.is_some() {
            return Err(invalid_parameter_error(
                "You cannot create or delete index while changing stream status",
            ));
        }
        Ok(())
    }

    fn settings(
        self,
        table: &TableRecord,
        context: &RequestContext,
        now_ms: u64,
    ) -> Result<TableSettings, ApiError> {
        let definition = &table.definition;
        let billing = self.billing.unwrap_or(definition.billing);
        match billing {
            BillingMode::PayPerRequest if self.throughput.is_some() => {
                return Err(invalid_parameter_error(match self.billing {
                    Some(_) => {
                        "ProvisionedThroughput cannot be specified when BillingMode is \
                         PAY_PER_REQUEST"
                    }
                    None => {
                        "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when \
                         BillingMode is PAY_PER_REQUEST"
                    }
                }));
            }
            BillingMode::Provisioned if self.throughput.is_none() && self.billing.is_some() => {
                return Err(invalid_parameter_error(
                    "ProvisionedThroughput must be specified when BillingMode is PROVISIONED",
                ));
            }
            BillingMode::PayPerRequest | BillingMode::Provisioned => {}
        }
        if let (Some(requested), Some(current)) = (self.throughput, definition.throughput)
            && requested == current
            && self.indexes.is_empty()
        {
            return Err(unchanged_throughput_error(current));
        }
        if !self.encryption.is_keep() {
            change_limits::check_encryption(table, now_ms)?;
        }
        self.check_encryption(table, context)?;
        if self.class.is_some() {
            change_limits::check_class(table, now_ms)?;
        }
        let stream = self.stream_setting(table)?;
        let warm =
            settings::effective_warm(definition.warm, definition.billing, definition.throughput);
        let requested_warm =
            settings::parse_warm(self.warm, warm, billing, TableOperation::Update, Owner::Table)?;
        // Warm throughput never decreases.
        let default_warm_units =
            settings::default_warm(billing, self.throughput.or(definition.throughput));
        let kept = Throughput {
            read_units: warm.read_units.max(default_warm_units.read_units),
            write_units: warm.write_units.max(default_warm_units.write_units),
        };
        let kept = (kept != default_warm_units && definition.warm != Some(kept)).then_some(kept);
        let on_demand = settings::parse_on_demand(
            self.on_demand,
            billing,
            TableOperation::Update,
            Owner::Table,
        )?;
        let (attributes, indexes) =
            index_updates::to_index_changes(self.indexes, self.attributes, table, billing)?;
        let requested = quotas::RequestedThroughput {
            throughput: self.throughput,
            on_demand: on_demand.applied_to(OnDemandMaximum::default()),
            warm: requested_warm,
        };
        quotas::check(&requested, Owner::Table, &context.region)?;
        index_updates::check_quotas(&indexes, &context.region)?;
        change_limits::check_decrease(
            definition.throughput,
            self.throughput,
            table.throughput_decreases,
            table.throughput_lowered_ms,
            now_ms,
        )?;
        index_updates::check_decreases(&indexes, table, now_ms)?;
        Ok(TableSettings {
            attributes,
            indexes,
            billing: self.billing,
            throughput: self.throughput,
            stream,
            // A table that has always been STANDARD reports no class.
            class: self
                .class
                .filter(|class| *class != TableClass::Standard || definition.class.is_some()),
            deletion_protection: self.deletion_protection,
            on_demand,
            warm: requested_warm.or(kept),
            encryption: self.encryption,
            ttl: Setting::Keep,
            overrides: BTreeMap::new(),
            scaling: Vec::new(),
        })
    }

    /// Refuses a request for the encryption that the table already has.
    fn check_encryption(
        &self,
        table: &TableRecord,
        context: &RequestContext,
    ) -> Result<(), ApiError> {
        match (&self.encryption, &table.definition.encryption) {
            (Setting::Unset, None) => {
                Err(invalid_parameter_error("Table is already encrypted by default"))
            }
            (Setting::Set(requested), Some(current))
                if requested.key.as_ref().is_some_and(|key| {
                    *key == encryption_key(&context.region, current.key.as_deref())
                }) =>
            {
                Err(invalid_parameter_error(
                    "Table is already encrypted with given KMSMasterKeyId. Use KMSMasterKeyId \
                     parameter if you want to change Master Key",
                ))
            }
            (Setting::Keep | Setting::Unset | Setting::Set(_), _) => Ok(()),
        }
    }

    fn stream_setting(
        &self,
        table: &TableRecord,
    ) -> Result<Setting<meridian_control::table::StreamView>, ApiError> {
        let Some(stream) = self.stream else { return Ok(Setting::Keep) };
        match (stream.view, table.definition.stream) {
            (Some(view), None) => Ok(Setting::Set(view)),
            (None, Some(_)) => Ok(Setting::Unset),
            (Some(_), Some(_)) => Err(validation_error(format!(
                "Table already has an enabled stream: TableName: {}",
                table.name
            ))),
            (None, None) => Err(validation_error(format!(
                "Table has no stream to disable: TableName: {}",
                table.name
            ))),
        }
    }
}

fn unchanged_throughput_error(current: Throughput) -> ApiError {
    let Throughput { read_units, write_units } = current;
    validation_error(format!(
        "The provisioned throughput for the table will not change. The requested value equals the \
         current value. Current ReadCapacityUnits provisioned for the table: {read_units}. \
         Requested ReadCapacityUnits: {read_units}. Current WriteCapacityUnits provisioned for the \
         table: {write_units}. Requested WriteCapacityUnits: {write_units}. Refer to the Amazon \
         DynamoDB Developer Guide for current limits and how to request higher limits."
    ))
}
