//! What the policies allow an identity in a region, before any request is known.
//!
//! Tested below.

use crate::action::Action;
use crate::context::{Context, Key};
use crate::decision::Identity;
use crate::effect::Effect;
use crate::policy::{Policy, Request};

/// Whether requests for one action on one resource are allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Permission {
    Never,
    /// It depends on the request, for example on its keys or its source address. The text describes the conditions, and
    /// is only for comparison: equal texts mean that the same requests are allowed.
    Conditional(String),
    Always,
}

impl Identity {
    /// The permission for the requests that `region` serves; `resource_policy` is the policy of the resource there.
    pub fn permission(
        &self,
        action: Action,
        resource: &str,
        region: &str,
        resource_policy: Option<&Policy>,
    ) -> Permission {
        let context = Context::default().with(Key::RequestedRegion, region);
        let request = Request { action, resource, context: &context };
        let open_conditions = |effect| {
            let own = self.policies.iter().flatten().map(|policy| &**policy);
            let policies = own.chain(resource_policy);
            let mut all = Vec::new();
            for policy in policies {
                all.extend(policy.open_conditions(effect, &self.user, &request));
            }
            all.sort();
            all.dedup();
            all
        };
        let mut allows: Vec<Vec<String>> = open_conditions(Effect::Allow);
        let is_allowed = self.policies.is_none() || allows.iter().any(Vec::is_empty);
        if !is_allowed && allows.is_empty() {
            return Permission::Never;
        }
        let denies = open_conditions(Effect::Deny);
        if denies.iter().any(Vec::is_empty) {
            return Permission::Never;
        }
        if is_allowed {
            if denies.is_empty() {
                return Permission::Always;
            }
            allows.clear();
        }
        Permission::Conditional(format!("{allows:?} unless {denies:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::User;
    use std::sync::Arc;

    const TENANT: &str =
        r#""ForAllValues:StringEquals": {"dynamodb:LeadingKeys": "${aws:username}"}"#;
    const IN_US: &str = r#""StringEquals": {"aws:RequestedRegion": "us"}"#;

    /// A document with one statement about the table `t` in `region`.
    fn document(effect: &str, principal: &str, region: &str, conditions: &str) -> String {
        format!(
            r#"{{"Version": "2012-10-17", "Statement": {{"Effect": "{effect}", {principal} "Action": "dynamodb:*",
                "Resource": "arn:aws:dynamodb:{region}:1:table/t", "Condition": {{{conditions}}}}}}}"#
        )
    }

    /// The permissions in `us` and `eu`.
    fn permissions(own: Option<&str>, of_resource: Option<&str>) -> [Permission; 2] {
        let policies = own.map(|text| vec![Arc::new(Policy::of_identity(text).unwrap())]);
        let identity = Identity { user: User::unnamed("1", "shop"), policies };
        let of_resource = of_resource.map(|text| Policy::of_resource(text).unwrap());
        let action = Action::named("PutItem").unwrap();
        ["us", "eu"].map(|region| {
            let arn = format!("arn:aws:dynamodb:{region}:1:table/t");
            identity.permission(action, &arn, region, of_resource.as_ref())
        })
    }

    #[test]
    fn an_arn_or_a_condition_limits_a_permission_to_a_region() {
        let allow = |region, conditions| {
            permissions(Some(&document("Allow", "", region, conditions)), None)
        };
        assert_eq!(allow("*", ""), [Permission::Always, Permission::Always]);
        assert_eq!(allow("us", ""), [Permission::Always, Permission::Never]);
        assert_eq!(allow("*", IN_US), [Permission::Always, Permission::Never]);
    }

    #[test]
    fn conditions_on_the_request_stay_open() {
        let [us, eu] = permissions(Some(&document("Allow", "", "*", TENANT)), None);
        assert!(matches!(us, Permission::Conditional(_)) && us == eu, "{us:?} {eu:?}");
        let both = format!("{TENANT}, {IN_US}");
        let limited = permissions(Some(&document("Allow", "", "*", &both)), None);
        assert_eq!(limited, [us, Permission::Never]);
    }

    #[test]
    fn a_resource_policy_allows_and_denies() {
        let anyone = r#""Principal": "*","#;
        let denial = document("Deny", anyone, "eu", "");
        assert_eq!(permissions(None, Some(&denial)), [Permission::Always, Permission::Never]);
        let denial = document("Deny", anyone, "eu", TENANT);
        let found = permissions(None, Some(&denial));
        assert!(matches!(found, [Permission::Always, Permission::Conditional(_)]), "{found:?}");
        let unrelated = document("Allow", "", "mars", "");
        let grant = document("Allow", anyone, "us", "");
        let found = permissions(Some(&unrelated), Some(&grant));
        assert_eq!(found, [Permission::Always, Permission::Never]);
    }
}
