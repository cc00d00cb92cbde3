//! ListTagsOfResource.

use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::tables::resources;
use crate::tables::resources::ResourceAspect;

/// Returns all tags in one page, sorted by key.
pub fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let resource = resources::take(backend, &mut fields, ResourceAspect::Tags)?;
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut list = Array::open(response.key("Tags"));
    for (key, value) in &resource.table.own.tags {
        let mut entry = Object::open(list.element());
        entry.text("Key", key).text("Value", value);
        entry.close();
    }
    list.close();
    response.close();
    Ok(out)
}
