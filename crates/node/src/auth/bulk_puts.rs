//! Looks up the caller of a running bulk put, so that its permissions can be checked again.
//!
//! Tested by `cluster_tests/backup/bulk_puts/permissions.rs`.

use crate::node::Node;
use async_trait::async_trait;
use meridian_api::{Backend, BulkAccess, check_bulk_put};
use meridian_backup::jobs::{Authorizer, Stop};
use meridian_control::region::{BulkCaller, BulkRequest};

#[async_trait]
impl Authorizer for Node {
    async fn authorize(
        &self,
        request: &BulkRequest,
        caller: &BulkCaller,
        access: BulkAccess,
    ) -> Result<(), Stop> {
        let check = || {
            let key = match (self.identities.file_keys)(&caller.access_key) {
                Some(key) => Some(key),
                None => self.identities.access_key(&caller.access_key).map_err(Stop::again)?,
            };
            check_bulk_put(self, &self.options.region, request, caller, key.as_deref(), access)
                .map_err(|error| Stop::failed("AccessDenied", error.message().unwrap_or_default()))
        };
        if check().is_ok() {
            return Ok(());
        }
        // The node that accepted the request may know a newer key or policy than this one.
        self.catch_up().await.map_err(Stop::again)?;
        self.replication.confirm_global().await;
        self.identities.keys.follow(|| self.control.global_state().identities().clone());
        check()
    }
}
