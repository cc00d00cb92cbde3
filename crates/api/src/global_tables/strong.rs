//! Strong tables in the API: `MultiRegionConsistency` and `GlobalTableWitnessUpdates` of UpdateTable.
//!
//! Tested by `regions/strong.txt`. The texts are DynamoDB's.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_control::global::Refusal;
use meridian_control::region::TableRecord;
use meridian_control::strong::{REGIONS, STRONG_TABLES_MAX};
use meridian_control::table::GlobalSnapshot;
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, ChangeError, ReplicaChange};
use crate::errors::{
    RequestError, invalid_parameter_error, resource_in_use_error, table_change_error,
    validation_error,
};
use crate::global_tables::replica_updates::{self, ReplicaSettings, ReplicaUpdates};
use crate::request::context::RequestContext;

/// The multi-region consistency and witness changes of a request.
pub struct ModeUpdate {
    /// `MultiRegionConsistency`: whether it is STRONG.
    is_strong: Option<bool>,
    witness: Option<ReplicaChange>,
}

impl ModeUpdate {
    pub fn take(fields: &mut Fields) -> Result<ModeUpdate, ApiError> {
        let is_strong = fields.take_text("MultiRegionConsistency").map(|mode| mode == "STRONG");
        // The shape allows exactly one element.
        let update = fields.take_list("GlobalTableWitnessUpdates").and_then(|mut list| list.pop());
        let witness = update.map(|update| witness_change(update.into_fields())).transpose()?;
        Ok(ModeUpdate { is_strong, witness })
    }

    pub fn names_consistency(&self) -> bool {
        self.is_strong.is_some()
    }

    /// Performs the validation that does not depend on the table.
    pub fn check(&self, replicas: &ReplicaUpdates, has_settings: bool) -> Result<(), ApiError> {
        if self.is_strong.is_none() && self.witness.is_none() {
            return Ok(());
        }
        if has_settings {
            return Err(invalid_parameter_error(
                "Requests that modify replicas or witnesses must not also modify other fields",
            ));
        }
        let changes = match replicas {
            ReplicaUpdates::Members(changes, _) => changes.as_slice(),
            ReplicaUpdates::Overrides(_) | ReplicaUpdates::None => &[],
        };
        let only_creates = changes.iter().chain(&self.witness).all(ReplicaChange::is_create);
        if self.is_strong.is_some() && (changes.is_empty() || !only_creates) {
            return Err(validation_error(
                "Only Replica Create actions are supported when MultiRegionConsistency parameter is \
                 provided.",
            ));
        }
        let Some(witness) = &self.witness else { return Ok(()) };
        if witness.is_create() && self.is_strong != Some(true) {
            return Err(validation_error(
                "MultiRegionConsistency must be set as STRONG when GlobalTableWitnessUpdates \
                 parameter is present.",
            ));
        }
        if changes.is_empty() {
            return Err(replica_updates::mixed_actions_error());
        }
        if changes.iter().any(|change| change.region() == witness.region()) {
            return Err(validation_error("Cannot target multiple regions with the same action"));
        }
        Ok(())
    }

    /// Adds or removes the regions of a table, according to its current or requested consistency mode.
    pub async fn change_members(
        self,
        backend: &dyn Backend,
        context: &RequestContext,
        table: &Arc<TableRecord>,
        changes: Vec<ReplicaChange>,
        new_replicas: BTreeMap<String, ReplicaSettings>,
    ) -> Result<Arc<TableRecord>, RequestError> {
        let witness = self.witness.as_ref().map(ReplicaChange::region);
        if let Some(global) = table.global.as_ref().filter(|global| global.strong.is_some()) {
            if self.is_strong == Some(false) {
                return Err(validation_error(
                    "MultiRegionConsistency parameter is unsupported on existing global table",
                )
                .into());
            }
            if changes.iter().any(ReplicaChange::is_create) {
                return Err(validation_error(
                    "Cannot add replicas to a global table with strong MultiRegionConsistency",
                )
                .into());
            }
            replica_updates::check_members(&changes, table, backend, context)?;
            check_reversal(global, changes.len(), witness)?;
            let reverted = backend.make_regional(&table.name).await;
            return reverted.map_err(|error| table_change_error(error, &table.name).into());
        }
        if self.is_strong != Some(true) {
            witness.map_or(Ok(()), |region| Err(unknown_witness_error(region)))?;
            replica_updates::check_members(&changes, table, backend, context)?;
            return Ok(
                replica_updates::change_members(backend, table, changes, new_replicas).await?
            );
        }
        let replicas: Vec<String> =
            changes.iter().map(|replica| replica.region().to_owned()).collect();
        check_regions(backend, context, table, &replicas, witness)?;
        replica_updates::check_members(&changes, table, backend, context)?;
        let conversion = async {
            let converted =
                backend.make_strong(&table.name, replicas, witness.map(str::to_owned)).await;
            converted.map_err(|error| conversion_error(error, &table.name))
        };
        Ok(replica_updates::add_replicas_with_settings(backend, table, new_replicas, conversion)
            .await?)
    }
}

fn witness_change(mut update: Fields) -> Result<ReplicaChange, ApiError> {
    let region = |mut action: Fields| action.take_text("RegionName").unwrap_or_default();
    match (update.take_fields("Create"), update.take_fields("Delete")) {
        (Some(create), None) => Ok(ReplicaChange::Create(region(create))),
        (None, Some(delete)) => Ok(ReplicaChange::Delete(region(delete))),
        (Some(_), Some(_)) | (None, None) => Err(invalid_parameter_error(
            "A witness update must have exactly one of Create and Delete",
        )),
    }
}

fn check_regions(
    backend: &dyn Backend,
    context: &RequestContext,
    table: &TableRecord,
    replicas: &[String],
    witness: Option<&str>,
) -> Result<(), ApiError> {
    let added: Vec<&str> = replicas.iter().map(String::as_str).chain(witness).collect();
    if added.len() + 1 != REGIONS || table.global.is_some() {
        return Err(validation_error(
            "Unsupported replica count for global tables with MultiRegionConsistency set to STRONG.",
        ));
    }
    if witness == Some(context.region.as_str()) {
        return Err(validation_error(
            "Cannot add a witness in the same region as an existing replica when creating a global \
             table with MultiRegionConsistency set to STRONG.",
        ));
    }
    let unknown: Vec<&str> =
        added.into_iter().filter(|region| !backend.has_region(region)).collect();
    if unknown.is_empty() {
        return Ok(());
    }
    Err(validation_error(format!(
        "Unsupported Region(s) specified for global tables with MultiRegionConsistency set to \
         STRONG: [{}].",
        unknown.join(", ")
    )))
}

fn conversion_error(error: ChangeError, table: &str) -> ApiError {
    let unready = |which: &str| {
        resource_in_use_error(&format!(
            "Table {table} cannot become strongly consistent while {which}."
        ))
    };
    match error {
        ChangeError::Global(Refusal::LimitExceeded) => ApiError::LimitExceeded(format!(
            "Subscriber limit exceeded: There is a limit of {STRONG_TABLES_MAX} tables with \
             MultiRegionConsistency set to STRONG"
        )),
        ChangeError::Global(Refusal::IllegalMove { from }) => {
            unready(&format!("one of its regions is {}", from.name()))
        }
        ChangeError::ReplicaUnreachable(region) => {
            unready(&format!("region {region} does not respond"))
        }
        error => table_change_error(error, table),
    }
}

/// Checks that a request deletes all other replicas and the witness of a strong table. `deleted` is
/// the number of replicas that it deletes.
fn check_reversal(
    global: &GlobalSnapshot,
    deleted: usize,
    witness: Option<&str>,
) -> Result<(), ApiError> {
    let known = global.strong.as_ref().and_then(|strong| strong.witness.as_ref());
    match (witness, known.map(|known| known.region.as_str())) {
        (Some(named), known) if known != Some(named) => Err(unknown_witness_error(named)),
        (None, Some(_)) => {
            Err(validation_error("Update table delete operation does not include all witnesses."))
        }
        _ if deleted + 1 < global.replicas.len() => Err(single_deletion_error()),
        _ => Ok(()),
    }
}

fn unknown_witness_error(region: &str) -> ApiError {
    validation_error(format!(
        "Update global table operation failed because one or more witnesses were not part of the \
         global table. Please retry the request without these witnesses: [{region}]."
    ))
}

fn single_deletion_error() -> ApiError {
    validation_error(
        "Deletion of only one table replica is not supported for global tables with \
         MultiRegionConsistency set to STRONG.",
    )
}

pub fn check_delete(table: &TableRecord) -> Result<(), ApiError> {
    table.strong().map_or(Ok(()), |_| Err(single_deletion_error()))
}
