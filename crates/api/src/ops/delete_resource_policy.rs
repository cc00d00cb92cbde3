//! DeleteResourcePolicy.

use meridian_control::region::LocalChange;
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::policies::resource_policy;
use crate::tables::resources;
use crate::tables::resources::ResourceAspect;

/// Returns the revision of the deleted policy. If there is no policy, the request succeeds without a revision.
pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let expected = resource_policy::take_expected_revision(&mut fields, false)?;
    let resource = resources::take(backend, &mut fields, ResourceAspect::Policy)?;
    let revision = resource.policy().map(|policy| policy.revision);
    let change = match resource.stream.clone() {
        None => LocalChange::DropPolicy(expected.policy),
        Some(label) => LocalChange::DropStreamPolicy { label, expected: expected.policy },
    };
    let changed = backend.change_local_settings(&resource.table.name, change).await;
    changed.map_err(|error| resource_policy::policy_change_error(&resource, &expected, error))?;
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    if let Some(revision) = revision {
        response.text("RevisionId", &revision.to_string());
    }
    response.close();
    Ok(out)
}
