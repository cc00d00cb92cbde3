//! Validates a `KMSMasterKeyId` against the named keys of this node.
//!
//! Tested by `api_tests/tables/named_keys.rs` of the node.

use meridian_control::key_name;
use meridian_control::table::TableDefinition;
use meridian_wire::ApiError;

use crate::backend::Backend;
use crate::errors::invalid;
use crate::tables::describe::{OWN_KEY, encryption_key};

/// Refuses a key that is none of the named keys, and marks one that is as required. Without named keys any is
/// accepted, unless the node requires named keys, or the key comes from a table that required it.
pub fn choose(
    backend: &dyn Backend,
    region: &str,
    key: &mut Option<String>,
) -> Result<(), ApiError> {
    let Some(key) = key else { return Ok(()) };
    let Some(name) = key_name::name(key) else { return Ok(()) };
    let names = backend.key_names();
    // DescribeTable shows an alias as an id, and clients give that back.
    let mut aliases = names.iter().map(|known| format!("alias/{known}"));
    let is_shown =
        |alias: &String| key_name::name(&encryption_key(region, Some(alias))) == Some(name);
    if names.iter().any(|known| known == name) {
        *key = key_name::required(key);
    } else if let Some(alias) = aliases.find(is_shown) {
        *key = key_name::required(&alias);
    } else if !names.is_empty() || backend.requires_named_keys() || key_name::is_required(key) {
        return Err(invalid(format!(
            "KMS validation error: com.amazonaws.services.kms.model.NotFoundException: Key '{}' does \
             not exist: '{name}' is not among the named_keys of this server; configure it on every \
             node, or omit KMSMasterKeyId",
            key_name::as_given(key)
        )));
    }
    Ok(())
}

/// Replaces the id that `DescribeTable` shows for the service's own key, which `choose` would refuse, with its alias.
fn resolve_own_key(backend: &dyn Backend, region: &str, key: &mut Option<String>) {
    if let Some(key) = key
        && (backend.requires_named_keys() || !backend.key_names().is_empty())
        && key_name::name(key) == key_name::name(&encryption_key(region, None))
    {
        OWN_KEY.clone_into(key);
    }
}

/// Like `choose`, for a table that is to be made.
pub fn choose_for(
    backend: &dyn Backend,
    region: &str,
    table: &mut TableDefinition,
) -> Result<(), ApiError> {
    let Some(asked) = &mut table.encryption else { return Ok(()) };
    resolve_own_key(backend, region, &mut asked.key);
    choose(backend, region, &mut asked.key)
}

/// The same for a table that has a key. The service's own key is stored as none, which ends those of replicas too.
pub fn choose_instead(
    backend: &dyn Backend,
    region: &str,
    key: &mut Option<String>,
) -> Result<(), ApiError> {
    resolve_own_key(backend, region, key);
    key.take_if(|key| key_name::name(key).is_none() && !backend.key_names().is_empty());
    choose(backend, region, key)?;
    // Such a node would keep its replicas under the previous key.
    if let Some(name) = key.as_deref().and_then(key_name::name)
        && backend.requires_named_keys()
        && let Some(node) = backend.node_without_key(name)
    {
        return Err(invalid(format!(
            "KMS validation error: node {node} lacks the key '{name}'; add it to the named_keys of every node, \
             restart those that lack it, and repeat the request"
        )));
    }
    Ok(())
}
