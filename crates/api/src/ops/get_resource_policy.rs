//! GetResourcePolicy.

use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::policies::{policy_form, resource_policy};
use crate::tables::resources;
use crate::tables::resources::ResourceAspect;

pub fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let resource = resources::take(backend, &mut fields, ResourceAspect::Policy)?;
    let policy =
        resource.policy().ok_or_else(|| resource_policy::not_found_error(&resource.arn))?;
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    response.text("Policy", &policy_form::canonical(&policy.text));
    response.text("RevisionId", &policy.revision.to_string());
    response.close();
    Ok(out)
}
