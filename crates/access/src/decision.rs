//! Decides whether a request is allowed, and which error its sender gets if not.
//!
//! An action is allowed by the identity's own policies, by that of the resource, or by both; an
//! explicit deny in any of them takes precedence (AWS: policy evaluation within one account).

use std::fmt;
use std::sync::Arc;

use crate::action::Action;
use crate::context::Key;
use crate::effect::Effect;
use crate::policy::{Policy, Request};
use crate::user::User;

/// A caller and its identity-based policies.
#[derive(Debug, Clone, PartialEq)]
pub struct Identity {
    pub user: User,
    /// `None` for a caller that may do everything that no resource policy denies.
    pub policies: Option<Vec<Arc<Policy>>>,
}

/// An authorization failure. It is displayed as DynamoDB's message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("User: {user} is not authorized to perform: {action} on resource: {resource} {why}")]
pub struct Refusal {
    user: String,
    action: String,
    resource: String,
    pub why: DenialReason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DenialReason {
    /// No policy allows the action.
    NotAllowed(Action),
    DeniedToIdentity,
    DeniedByResource,
}

impl fmt::Display for DenialReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DenialReason::NotAllowed(action) => {
                write!(f, "because no identity-based policy allows the {action} action")
            }
            DenialReason::DeniedToIdentity => {
                f.write_str("with an explicit deny in an identity-based policy")
            }
            DenialReason::DeniedByResource => {
                f.write_str("with an explicit deny in a resource-based policy")
            }
        }
    }
}

impl Identity {
    /// Whether any of the identity's policies refers to a condition key.
    pub fn uses_condition_key(&self, key: &Key) -> bool {
        self.policies.iter().flatten().any(|policy| policy.uses_condition_key(key))
    }

    /// Authorizes a request; `resource_policy` is the policy of the resource, if it has one.
    pub fn decide(
        &self,
        request: &Request<'_>,
        resource_policy: Option<&Policy>,
    ) -> Result<(), Refusal> {
        let user = &self.user;
        let identity_matches = |effect| {
            self.policies
                .iter()
                .flatten()
                .any(|policy| policy.has_matching_statement(effect, user, request))
        };
        let resource_matches = |effect| {
            resource_policy
                .is_some_and(|policy| policy.has_matching_statement(effect, user, request))
        };
        let deny = |why| {
            let wildcard = if request.action.is_on_objects() { "*" } else { "" };
            Err(Refusal {
                user: self.user.arn().to_owned(),
                action: request.action.to_string(),
                resource: format!("{}{wildcard}", request.resource),
                why,
            })
        };
        if identity_matches(Effect::Deny) {
            return deny(DenialReason::DeniedToIdentity);
        }
        let is_denied = resource_matches(Effect::Deny);
        if self.policies.is_none() || identity_matches(Effect::Allow) {
            return if is_denied { deny(DenialReason::DeniedByResource) } else { Ok(()) };
        }
        // The message is the same as for a missing resource, so it does not reveal that the resource exists.
        if is_denied || !resource_matches(Effect::Allow) {
            return deny(DenialReason::NotAllowed(request.action));
        }
        Ok(())
    }
}
