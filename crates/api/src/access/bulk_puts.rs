//! Authorizes a running bulk put against the current policies.
//!
//! Tested by `cluster_tests/backup/bulk_puts/permissions.rs` of `meridian-node`.

use std::sync::Arc;

use meridian_access::Context;
use meridian_control::region::{BulkCaller, BulkRequest};
use meridian_wire::ApiError;

use super::rights::Resource;
use super::{Check, Sender, buckets};
use crate::backend::Backend;
use crate::identities::KnownKey;
use crate::import_export::bulk_puts;

/// What a bulk put is about to do on behalf of its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BulkAccess {
    /// Read the input, and write to the table and the output.
    Load,
    /// Write the remaining output of an operation that has stopped.
    Report,
}

/// The sender of the request that started an operation, and its access key, provided that the key is still valid.
pub(super) fn sender_of<'k>(
    caller: &BulkCaller,
    key: Option<&'k KnownKey>,
    now_ms: u64,
) -> Result<(Sender, &'k KnownKey), ApiError> {
    let key =
        key.filter(|key| key.until_ms.is_none_or(|end_ms| now_ms < end_ms)).ok_or_else(|| {
            let text =
                "The access key that started the operation was removed or disabled, or has expired";
            ApiError::AccessDenied(text.to_owned())
        })?;
    let BulkCaller { access_key, address, is_encrypted, .. } = caller.clone();
    Ok((Sender { identity: Arc::clone(&key.identity), access_key, address, is_encrypted }, key))
}

/// `key` is the current state of the caller's access key.
pub fn check_bulk_put(
    backend: &dyn Backend,
    region: &str,
    request: &BulkRequest,
    caller: &BulkCaller,
    key: Option<&KnownKey>,
    access: BulkAccess,
) -> Result<(), ApiError> {
    let now_ms = backend.now_ms();
    let (sender, _) = sender_of(caller, key, now_ms)?;
    let check = Check { region, sender: &sender, now_ms };
    let mut needed = Vec::new();
    if access == BulkAccess::Load {
        let operations = Resource::Other(bulk_puts::arn(region, "*"));
        check.decide("StartBulkOperation", &operations, Context::default(), None)?;
        let table = backend.table(&request.table_name);
        let policy = table.as_ref().and_then(|table| table.own.policy_of(None)?.parse().ok());
        let resource = Resource::Table(request.table_name.clone());
        check.decide("BulkPutItems", &resource, Context::default(), policy)?;
        needed = buckets::read_permissions(&request.input.bucket, request.input.prefix.as_deref());
    }
    if let Some(output) = &request.output.place {
        needed.push(buckets::output_permission(&output.bucket, output.prefix.as_deref()));
    }
    check.check_bucket(needed, caller.require_s3_permissions).map(drop)
}
