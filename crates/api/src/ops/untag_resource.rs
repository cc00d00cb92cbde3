//! UntagResource.

use meridian_control::region::{LocalChange, TAGS_MAX};
use meridian_wire::shape::Node;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::validation_error;
use crate::tables::resources::ResourceAspect;
use crate::tables::{resources, tags};

/// Removes the tags, and returns an empty body. Keys that the table does not have are ignored.
pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let keys = fields.take_list("TagKeys").unwrap_or_default();
    let keys: Vec<String> = keys.into_iter().map(Node::into_text).collect();
    if keys.is_empty() {
        return Err(validation_error("Atleast one Tag Key needs to be provided as Input."));
    }
    keys.iter().try_for_each(|key| tags::check_key(Some(key)))?;
    if keys.len() > TAGS_MAX {
        return Err(tags::too_many_tags_error());
    }
    let resource = resources::take(backend, &mut fields, ResourceAspect::Tags)?;
    let changed =
        backend.change_local_settings(&resource.table.name, LocalChange::Untag(keys)).await;
    changed.map_err(|error| resource.change_error(error, ResourceAspect::Tags))?;
    Ok(Vec::new())
}
