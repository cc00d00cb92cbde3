//! Validates a `KMSMasterKeyId` against the named keys of this node.
//!
//! Tested by `api_tests/tables/named_keys.rs` of the node.

use meridian_control::key_name;
use meridian_control::table::TableDefinition;
use meridian_wire::ApiError;

use crate::backend::Backend;
use crate::errors::validation_error;
use crate::tables::describe::{AWS_MANAGED_KEY, encryption_key};

/// Validates a `KMSMasterKeyId`. A configured named key is marked as required, and any other key is
/// refused. If no named keys are configured, any key is accepted, unless the node requires named
/// keys or the key is already marked as required.
pub fn resolve_key(
    backend: &dyn Backend,
    region: &str,
    key: &mut Option<String>,
) -> Result<(), ApiError> {
    let Some(key) = key else { return Ok(()) };
    let Some(name) = key_name::extract_name(key) else { return Ok(()) };
    let names = backend.key_names();
    // DescribeTable shows an alias as a key id, which clients may send back.
    let mut aliases = names.iter().map(|known| format!("alias/{known}"));
    let is_shown =
        |alias: &String| key_name::extract_name(&encryption_key(region, Some(alias))) == Some(name);
    if names.iter().any(|known| known == name) {
        *key = key_name::mark_required(key);
    } else if let Some(alias) = aliases.find(is_shown) {
        *key = key_name::mark_required(&alias);
    } else if !names.is_empty() || backend.requires_named_keys() || key_name::is_required(key) {
        return Err(validation_error(format!(
            "KMS validation error: com.amazonaws.services.kms.model.NotFoundException: Key '{}' does \
             not exist: '{name}' is not among the named_keys of this server; configure it on every \
             node, or omit KMSMasterKeyId",
            key_name::without_marker(key)
        )));
    }
    Ok(())
}

/// Replaces the id that `DescribeTable` shows for the AWS managed key, which `resolve_key` would refuse, with its alias.
fn resolve_aws_managed_key(backend: &dyn Backend, region: &str, key: &mut Option<String>) {
    if let Some(key) = key
        && (backend.requires_named_keys() || !backend.key_names().is_empty())
        && key_name::extract_name(key) == key_name::extract_name(&encryption_key(region, None))
    {
        AWS_MANAGED_KEY.clone_into(key);
    }
}

/// Like `resolve_key`, for a new table.
pub fn resolve_for_new_table(
    backend: &dyn Backend,
    region: &str,
    table: &mut TableDefinition,
) -> Result<(), ApiError> {
    let Some(requested) = &mut table.encryption else { return Ok(()) };
    resolve_aws_managed_key(backend, region, &mut requested.key);
    resolve_key(backend, region, &mut requested.key)
}

/// Like `resolve_key`, for an existing table. The AWS managed key is stored as `None`, which also clears the replicas' keys.
pub fn resolve_replacement(
    backend: &dyn Backend,
    region: &str,
    key: &mut Option<String>,
) -> Result<(), ApiError> {
    resolve_aws_managed_key(backend, region, key);
    key.take_if(|key| key_name::extract_name(key).is_none() && !backend.key_names().is_empty());
    resolve_key(backend, region, key)?;
    // A node that lacks the new key would keep its replicas under the previous key.
    if let Some(name) = key.as_deref().and_then(key_name::extract_name)
        && backend.requires_named_keys()
        && let Some(node) = backend.node_without_key(name)
    {
        return Err(validation_error(format!(
            "KMS validation error: node {node} lacks the key '{name}'; add it to the named_keys of every node, \
             restart those that lack it, and repeat the request"
        )));
    }
    Ok(())
}
