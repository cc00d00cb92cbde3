//! Authorizes a rewind against the current policies.
//!
//! Tested by `cluster_tests/backup/rewinds` of `meridian-node`.

use meridian_access::{Context, Key};
use meridian_control::identities::AdminPermission;
use meridian_control::region::BulkCaller;
use meridian_wire::ApiError;

use super::Check;
use super::bulk_puts::sender_of;
use super::rights::Resource;
use crate::backend::Backend;
use crate::identities::KnownKey;

const ACTIONS: [&str; 4] = ["Scan", "GetItem", "PutItem", "DeleteItem"];

/// `key` is the current state of the caller's access key.
pub fn check_rewind(
    backend: &dyn Backend,
    region: &str,
    name: &str,
    caller: &BulkCaller,
    key: Option<&KnownKey>,
) -> Result<(), ApiError> {
    let now_ms = backend.now_ms();
    let (sender, key) = sender_of(caller, key, now_ms)?;
    if !AdminPermission::Operate.is_granted_by(&key.admin) {
        let text = format!("{} needs the permission `operate`", key.identity.user.arn());
        return Err(ApiError::AccessDenied(text));
    }
    let check = Check { region, sender: &sender, now_ms };
    let table = backend.table(name);
    let policy = table.as_ref().and_then(|table| table.own.policy_of(None)?.parse().ok());
    let context = Context::default()
        .with(Key::EveryItem, "true")
        .with(Key::Select, "ALL_ATTRIBUTES")
        .with(Key::ReturnValues, "NONE")
        .with(Key::ReturnConsumedCapacity, "NONE");
    let resource = Resource::Table(name.to_owned());
    ACTIONS.iter().try_for_each(|action| check.decide(action, &resource, context.clone(), policy))
}
