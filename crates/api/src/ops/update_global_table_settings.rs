//! UpdateGlobalTableSettings: billing and write capacity, the same in every region.
//!
//! Tested by `global_tables.txt`.

use meridian_control::region::TableSettings;
use meridian_control::table::{BillingMode, TableStatus, Throughput};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::{invalid_parameter_error, table_change_error, table_status_error};
use crate::global_tables::version_2017;
use crate::indexes::vector_definitions;
use crate::request::context::RequestContext;
use crate::request::unsupported;
use crate::tables::settings;

const UNSUPPORTED: [&str; 3] = [
    "GlobalTableProvisionedWriteCapacityAutoScalingSettingsUpdate",
    "GlobalTableGlobalSecondaryIndexSettingsUpdate",
    "ReplicaSettingsUpdate",
];

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let name = version_2017::take_name(&mut fields);
    let (table, global) = version_2017::find(backend, &name)?;
    unsupported::reject_parameters(&fields, &UNSUPPORTED)?;
    let billing = settings::take_billing_member(&mut fields, "GlobalTableBillingMode");
    let write = fields.take_number("GlobalTableProvisionedWriteCapacityUnits");
    let write = write.and_then(|units| u64::try_from(units).ok());
    let after = billing.unwrap_or(table.definition.billing);
    let throughput = match (after, write, table.definition.throughput) {
        (BillingMode::PayPerRequest, None, _) => None,
        (BillingMode::PayPerRequest, Some(_), _) => {
            return Err(invalid_parameter_error(
                "GlobalTableProvisionedWriteCapacityUnits cannot be specified when BillingMode is \
                 PAY_PER_REQUEST",
            ));
        }
        (BillingMode::Provisioned, None, Some(current)) => Some(current),
        (BillingMode::Provisioned, Some(write_units), Some(current)) => {
            Some(Throughput { write_units, ..current })
        }
        (BillingMode::Provisioned, Some(write_units), None) => {
            Some(Throughput { write_units, read_units: write_units })
        }
        (BillingMode::Provisioned, None, None) => {
            return Err(invalid_parameter_error(
                "GlobalTableProvisionedWriteCapacityUnits must be specified when BillingMode is \
                 PROVISIONED",
            ));
        }
    };
    let changed = TableSettings {
        billing: billing.filter(|mode| *mode != table.definition.billing),
        throughput: throughput.filter(|units| Some(*units) != table.definition.throughput),
        ..TableSettings::default()
    };
    if changed == TableSettings::default() {
        return Ok(version_2017::encode_settings(context, &table, &global));
    }
    if table.status != TableStatus::Active {
        return Err(table_status_error(table.status, &name));
    }
    vector_definitions::check(&changed.applied_to(&table.definition))?;
    let changed = backend.update_table(&name, changed).await;
    let table = changed.map_err(|error| table_change_error(error, &name))?;
    Ok(version_2017::encode_settings(context, &table, &global))
}
