//! Authorizes requests. This is the only place where policies are enforced.
//!
//! A request requires permissions, each an action on a resource (`rights`). The policies of the
//! access key and the policy of the table or stream decide each of them. Imports and exports also
//! need permissions on their bucket (`buckets`).
//!
//! # Invariants
//!
//! - Only the table's definition is read before authorization. A caller without permission learns
//!   nothing about the table, not even whether it exists.
//! - A condition never passes because the request could not be parsed. Such a request is rejected.
//! - Requests have no sender only if no access keys are configured, and are then not checked.
//!
//! Tested by `api_tests/authorization/access.rs` of `meridian-node`, and the decisions themselves by `meridian-access`.

mod backups;
mod buckets;
mod bulk_puts;
mod items;
mod rewinds;
mod rights;
mod statements;

use std::net::IpAddr;
use std::sync::Arc;

use meridian_access::{Action, Context, DenialReason, Identity, Key, Policy, Refusal, Request};
use meridian_control::time::iso_label;
use meridian_wire::{ApiError, Fields, Node, Operation};

use crate::backend::Backend;
use crate::request::context::RequestContext;
pub use backups::find_permitted_backup;
use buckets::Permission;
pub use bulk_puts::{BulkAccess, check_bulk_put};
use meridian_routing::fencing::Tokens;
pub use rewinds::check_rewind;
use rights::{RequiredPermission, RequiredPermissions, Resource};

/// Who sent a request, as its signature proves.
#[derive(Debug, Clone, PartialEq)]
pub struct Sender {
    pub identity: Arc<Identity>,
    /// The access key id, by which a bulk put looks up the identity again. It is empty at the admin listener.
    pub access_key: String,
    /// The peer address of the request. Behind a router without TLS, this is the router's address.
    pub address: IpAddr,
    /// Whether the request arrived over TLS.
    pub is_encrypted: bool,
}

/// Refuses a request that its sender may not make.
pub fn check(
    backend: &dyn Backend,
    context: &RequestContext,
    sender: Option<&Sender>,
    operation: Operation,
    fields: &Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<(), ApiError> {
    let Some(sender) = sender else { return Ok(()) };
    if sender.identity.policies.is_none() && !backend.has_resource_policies() {
        return Ok(());
    }
    let region = context.region.as_str();
    let identity = &*sender.identity;
    let mut needs =
        RequiredPermissions { backend, region, identity, fencing_tokens, permissions: Vec::new() };
    needs.add(operation, fields);
    let check = Check { region, sender, now_ms: backend.now_ms() };
    needs.permissions.into_iter().try_for_each(|permission| check.permission(permission))?;
    let tolerated = check.check_bucket(
        buckets::required_permissions(operation, fields),
        context.require_s3_permissions,
    )?;
    if let Some(refusal) = tolerated {
        tracing::warn!(
            reason = refusal.to_string(),
            "an import or export would be refused with `require_s3_permissions = true`"
        );
    }
    if operation == Operation::PutResourcePolicy {
        check.check_keeps_access(fields)
    } else {
        Ok(())
    }
}

/// Refuses a sender who may not scan a table or one of its indexes, and thus may not see its keys.
pub fn check_scan(
    backend: &dyn Backend,
    region: &str,
    sender: &Sender,
    table: &str,
    index: Option<&str>,
) -> Result<(), ApiError> {
    let mut body = Vec::new();
    let mut object = meridian_wire::json::Object::open(&mut body);
    object.text("TableName", table);
    if let Some(index) = index {
        object.text("IndexName", index);
    }
    object.close();
    let fields = meridian_wire::read_request(Operation::Scan, &body)?;
    let context = RequestContext {
        region: region.to_owned(),
        endpoint: String::new(),
        require_s3_permissions: false,
    };
    check(backend, &context, Some(sender), Operation::Scan, &fields, None)
}

struct Check<'a> {
    region: &'a str,
    sender: &'a Sender,
    now_ms: u64,
}

impl Check<'_> {
    /// Adds the global condition keys that a policy uses.
    fn add_global_keys(&self, context: &mut Context, resource_policy: Option<&Policy>) {
        let Check { region, sender, now_ms } = *self;
        let mut add = |key: Key, value: &dyn Fn() -> String| {
            if sender.identity.uses_condition_key(&key)
                || resource_policy.is_some_and(|it| it.uses_condition_key(&key))
            {
                context.set(key, vec![value()]);
            }
        };
        add(Key::SourceIp, &|| sender.address.to_canonical().to_string());
        add(Key::SecureTransport, &|| sender.is_encrypted.to_string());
        add(Key::CurrentTime, &|| format!("{}Z", iso_label(now_ms)));
        add(Key::EpochTime, &|| (now_ms / 1000).to_string());
        add(Key::RequestedRegion, &|| region.to_owned());
    }

    fn permission(&self, mut permission: RequiredPermission) -> Result<(), ApiError> {
        let context = std::mem::take(&mut permission.context);
        // A policy that was stored without validation may use unsupported elements. It has never had an effect.
        let policy = permission.stored_policy().and_then(|stored| stored.parse().ok());
        let action = permission.action;
        let resource = &permission.resource;
        let decided = self.decide(action, resource, context, policy);
        decided.map_err(|refusal| permission.denial_override.clone().unwrap_or(refusal))?;
        permission.context_error.map_or(Ok(()), Err)
    }

    /// Refuses explicit denies on a bucket, and also implicit denies if `is_allow_required`. Returns the first refusal
    /// that was tolerated.
    fn check_bucket(
        &self,
        needed: Vec<Permission>,
        is_allow_required: bool,
    ) -> Result<Option<Refusal>, ApiError> {
        let mut tolerated = None;
        for Permission { action, arn, mut context } in needed {
            let action = Action::named(action).ok_or(ApiError::InternalServerError)?;
            self.add_global_keys(&mut context, None);
            let request = Request { action, resource: &arn, context: &context };
            let Err(refusal) = self.sender.identity.decide(&request, None) else { continue };
            if is_allow_required || !matches!(refusal.why, DenialReason::NotAllowed(_)) {
                return Err(ApiError::AccessDenied(refusal.to_string()));
            }
            tolerated.get_or_insert(refusal);
        }
        Ok(tolerated)
    }

    fn decide(
        &self,
        action: &str,
        resource: &Resource,
        mut context: Context,
        policy: Option<&Policy>,
    ) -> Result<(), ApiError> {
        let action = Action::named(action).ok_or(ApiError::InternalServerError)?;
        self.add_global_keys(&mut context, policy);
        let arn = resource.arn(self.region);
        let request = Request { action, resource: &arn, context: &context };
        let decided = self.sender.identity.decide(&request, policy);
        decided.map_err(|refusal| ApiError::AccessDenied(refusal.to_string()))
    }

    /// Refuses a policy that would prevent its sender from changing the policy again, unless the request confirms this.
    fn check_keeps_access(&self, fields: &Fields) -> Result<(), ApiError> {
        let Some(Node::Text(arn)) = fields.get("ResourceArn") else {
            return Ok(());
        };
        let Some(Node::Text(text)) = fields.get("Policy") else {
            return Ok(());
        };
        let is_confirmed = fields.get("ConfirmRemoveSelfResourceAccess") == Some(&Node::Flag(true));
        // The operation itself rejects an invalid policy.
        let Some(policy) = Policy::of_resource(text).ok().filter(|_| !is_confirmed) else {
            return Ok(());
        };
        let resource = Resource::of_arn(arn);
        let kept = self.decide("PutResourcePolicy", &resource, Context::default(), Some(&policy));
        kept.map_err(|_| {
            ApiError::AccessDenied(
                "The new resource policy will not allow you to update the resource policy in the future."
                    .to_owned(),
            )
        })
    }
}
