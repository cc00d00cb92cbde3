//! Looks up the caller of a running bulk put or rewind, so that its permissions can be checked again.
//!
//! Tested by `cluster_tests/backup/bulk_puts/permissions.rs`.

use crate::node::Node;
use async_trait::async_trait;
use meridian_api::identities::KnownKey;
use meridian_api::{Backend, BulkAccess, check_bulk_put};
use meridian_backup::jobs::{Authorizer, JobError};
use meridian_control::region::{BulkCaller, BulkRequest};
use meridian_wire::ApiError;

#[async_trait]
impl Authorizer for Node {
    async fn authorize(
        &self,
        request: &BulkRequest,
        caller: &BulkCaller,
        access: BulkAccess,
    ) -> Result<(), JobError> {
        let region = &self.context.options.region;
        check_caller(self, caller, |key| check_bulk_put(self, region, request, caller, key, access))
            .await
    }
}

/// Applies a check to the current state of a caller's access key.
pub(crate) async fn check_caller(
    node: &Node,
    caller: &BulkCaller,
    check_key: impl Fn(Option<&KnownKey>) -> Result<(), ApiError> + Send + Sync,
) -> Result<(), JobError> {
    let check = || {
        let key = match (node.identities.file_keys)(&caller.access_key) {
            Some(key) => Some(key),
            None => node.identities.access_key(&caller.access_key).map_err(JobError::transient)?,
        };
        check_key(key.as_deref())
            .map_err(|error| JobError::failed("AccessDenied", error.message().unwrap_or_default()))
    };
    if check().is_ok() {
        return Ok(());
    }
    // The node that accepted the request may know a newer key or policy than this one.
    node.catch_up().await.map_err(JobError::transient)?;
    node.replication.confirm_global().await;
    node.identities.keys.follow(|| node.context.control.global_state().identities().clone());
    check()
}
