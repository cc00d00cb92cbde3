//! PutResourcePolicy.
//!
//! Tested by `resource_policy.txt`.

use std::sync::Arc;

use meridian_control::region::{ExpectedPolicy, LocalChange, ResourcePolicy, TableRecord};
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields, Node};

use crate::backend::Backend;
use crate::policies::resource_policy::Expected;
use crate::policies::{policy_form, resource_policy};
use crate::tables::resources;
use crate::tables::resources::{Resource, ResourceAspect};

/// Returns the revision of the policy. If an equivalent policy is already stored, its revision is kept.
pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let arn = match fields.get("ResourceArn") {
        Some(Node::Text(arn)) => arn.as_str(),
        _ => "",
    };
    let is_of_stream = arn.contains("/stream/");
    let text = fields.take_text("Policy").unwrap_or_default();
    let text = resource_policy::validate_document(&text, is_of_stream)?;
    let expected = resource_policy::take_expected_revision(&mut fields, true)?;
    let resource = resources::take(backend, &mut fields, ResourceAspect::Policy)?;
    let known = revision_if_unchanged(backend, &resource, &text, &expected).await?;
    let revision = match known {
        Some(revision) => revision,
        None => put(backend, &resource, text, &expected).await?,
    };
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    response.text("RevisionId", &revision.to_string());
    response.close();
    Ok(out)
}

async fn put(
    backend: &dyn Backend,
    resource: &Resource,
    text: String,
    expected: &Expected,
) -> Result<u64, ApiError> {
    let change = match resource.stream.clone() {
        None => LocalChange::SetPolicy { text, expected: expected.policy },
        Some(label) => LocalChange::SetStreamPolicy { label, text, expected: expected.policy },
    };
    let changed = backend.change_local_settings(&resource.table.name, change).await;
    let table =
        changed.map_err(|error| resource_policy::policy_change_error(resource, expected, error))?;
    Ok(table.own.last_revision)
}

/// The revision of the stored policy, if that policy is the expected one and is equivalent to `text`.
async fn revision_if_unchanged(
    backend: &dyn Backend,
    resource: &Resource,
    text: &str,
    expected: &Expected,
) -> Result<Option<u64>, ApiError> {
    let is_same = |policy: &&ResourcePolicy| {
        let is_expected = match expected.policy {
            ExpectedPolicy::Any => true,
            ExpectedPolicy::Absent => false,
            ExpectedPolicy::Revision(revision) => revision == policy.revision,
        };
        is_expected && policy_form::is_same(&policy.text, text)
    };
    if resource.policy().filter(is_same).is_none() {
        return Ok(None);
    }
    // This node's catalog may be stale. Committing an empty change returns the current table.
    let nothing = LocalChange::Untag(Vec::new());
    let current = backend.change_local_settings(&resource.table.name, nothing).await;
    let current: Arc<TableRecord> =
        current.map_err(|error| resource_policy::policy_change_error(resource, expected, error))?;
    let policy = current.own.policy_of(resource.stream.as_deref()).filter(is_same);
    Ok(policy.map(|policy| policy.revision))
}
