//! TagResource.

use meridian_control::region::LocalChange;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::validation_error;
use crate::tables::resources::ResourceAspect;
use crate::tables::{resources, tags};

/// Adds the tags, and returns an empty body.
pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let tags = tags::take(&mut fields)?;
    if tags.is_empty() {
        return Err(validation_error("Atleast one Tag needs to be provided as Input."));
    }
    let resource = resources::take(backend, &mut fields, ResourceAspect::Tags)?;
    let changed = backend.change_local_settings(&resource.table.name, LocalChange::Tag(tags)).await;
    changed.map_err(|error| resource.change_error(error, ResourceAspect::Tags))?;
    Ok(Vec::new())
}
