//! DescribeTimeToLive.

use meridian_control::table::TableStatus;
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::{table_not_found_error, validation_error};
use crate::tables::describe::status_name;
use crate::tables::table_lookup;

pub fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let name = table_lookup::take_name(&mut fields);
    let table = backend.table(&name).ok_or_else(|| table_not_found_error(&name))?;
    if let TableStatus::Creating | TableStatus::Deleting = table.status {
        let state = status_name(table.status);
        return Err(validation_error(format!(
            "Cannot describe time to live while table is in {state} state: Current table state is \
             {state}"
        )));
    }
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut description = Object::open(response.key("TimeToLiveDescription"));
    match &table.definition.ttl {
        None => description.text("TimeToLiveStatus", "DISABLED"),
        Some(attribute) => {
            description.text("AttributeName", attribute).text("TimeToLiveStatus", "ENABLED")
        }
    };
    description.close();
    response.close();
    Ok(out)
}
