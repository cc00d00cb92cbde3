//! UpdateTimeToLive.
//!
//! As in DynamoDB, time to live cannot be enabled immediately after a change. The documented interval is an hour, but
//! half an hour was observed in October 2026. Unlike in DynamoDB, it can be disabled at any time, because expiry begins
//! within seconds here, and a wrong attribute would delete every new item until the interval has passed.
//!
//! Tested by `time_to_live.txt`.

use meridian_control::region::{Setting, TableSettings};
use meridian_control::table::TableStatus;
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::{
    resource_in_use_error, table_change_error, table_not_found_error, validation_error,
};
use crate::tables::table_lookup;

/// How long after a change time to live cannot be enabled.
const CHANGE_INTERVAL_MS: u64 = 30 * 60 * 1000;

pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let name = table_lookup::take_name(&mut fields);
    let specification = fields.take_fields("TimeToLiveSpecification");
    let mut specification = specification.ok_or(ApiError::InternalServerError)?;
    let enabled = specification.take_flag("Enabled").unwrap_or(false);
    let attribute = specification.take_text("AttributeName").unwrap_or_default();
    let table = backend.table(&name).ok_or_else(|| table_not_found_error(&name))?;
    match table.status {
        TableStatus::Active | TableStatus::Updating => {}
        TableStatus::Creating if table.restore.is_none() => {
            return Err(resource_in_use_error(&format!("Table {name} is being created")));
        }
        TableStatus::Creating | TableStatus::Deleting => return Err(table_not_found_error(&name)),
    }
    let ttl = match (&table.definition.ttl, enabled) {
        (None, false) => return Err(validation_error("TimeToLive is already disabled")),
        (Some(current), _) if *current != attribute => {
            return Err(validation_error(format!(
                "TimeToLive is active on a different AttributeName: current AttributeName is \
                 {current}"
            )));
        }
        (Some(_), true) => return Err(validation_error("TimeToLive is already enabled")),
        (Some(_), false) => Setting::Unset,
        (None, true) => Setting::Set(attribute.clone()),
    };
    let since = table.ttl_ms.map(|changed| backend.now_ms().saturating_sub(changed));
    if enabled && since.is_some_and(|since| since < CHANGE_INTERVAL_MS) {
        return Err(validation_error(
            "Time to live has been modified multiple times within a fixed interval",
        ));
    }
    let settings = TableSettings { ttl, ..TableSettings::default() };
    backend
        .update_table(&name, settings)
        .await
        .map_err(|error| table_change_error(error, &name))?;
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut json = Object::open(response.key("TimeToLiveSpecification"));
    json.text("AttributeName", &attribute).flag("Enabled", enabled);
    json.close();
    response.close();
    Ok(out)
}
