//! Which policies may be stored at a feature level.
//!
//! An older node ignores a resource policy that it cannot parse, including its denies, and denies
//! everything to the holder of such an identity policy.
//!
//! Tested below and by `api_tests/authorization/policy_level.rs` of `meridian-node`.

use meridian_access::Policy;
use meridian_control::feature_level::{Feature, FeatureLevel, NotFinalized};
use serde_json::{Map, Value};

/// Refuses a policy that not every node of a cluster at this level can parse.
pub fn check(policy: &Policy, level: FeatureLevel) -> Result<(), NotFinalized> {
    if policy.names_bulk_put() {
        level.require(Feature::BulkPut)?;
    }
    check_extended(policy, level)
}

fn check_extended(policy: &Policy, level: FeatureLevel) -> Result<(), NotFinalized> {
    match policy.extended_statements() {
        [] => Ok(()),
        [_, ..] => level.require(Feature::ExtendedPolicies),
    }
}

/// Rewrites an archived resource policy into an equivalent that this feature level allows, so that
/// a restore does not depend on finalizing an upgrade. Returns `None` if no rewrite is needed.
pub fn downgraded(text: &str, level: FeatureLevel) -> Option<String> {
    let policy =
        Policy::of_resource(text).ok().filter(|policy| check_extended(policy, level).is_err())?;
    let mut document: Map<String, Value> = serde_json::from_str(text).ok()?;
    // If `Statement` is not a list, its single statement is the unsupported one, and stays removed.
    if let Some(Value::Array(statements)) = document.remove("Statement") {
        let is_kept = |position| !policy.extended_statements().contains(&position);
        let kept = statements.into_iter().enumerate().filter(|(position, _)| is_kept(*position));
        let kept: Vec<Value> = kept.map(|(_, statement)| statement).collect();
        if !kept.is_empty() {
            document.insert("Statement".to_owned(), kept.into());
        }
    }
    Some(Value::Object(document).to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_actions_of_bulk_put_require_its_level_unless_a_pattern_also_matches_older_ones() {
        for (action, is_new) in
            [("BulkPutItems", true), ("startbulkop*", true), ("*Bulk*", false), ("*", false)]
        {
            let statement =
                json!({"Effect": "Deny", "Action": format!("dynamodb:{action}"), "Resource": "*"});
            let policy = Policy::of_identity(&json!({"Statement": statement}).to_string()).unwrap();
            assert_eq!(check(&policy, FeatureLevel(2)).is_err(), is_new, "{action}");
            assert_eq!(check(&policy, FeatureLevel::LATEST), Ok(()));
        }
    }

    #[test]
    fn a_downgraded_policy_loses_only_the_statements_that_older_nodes_cannot_parse() {
        let deny = json!({"Effect": "Deny", "Principal": "*", "Action": "*", "Resource": "*"});
        let other = json!({"Effect": "Deny", "Principal": "*", "Action": "iam:*", "Resource": "*",
            "Condition": {"Null": {"iam:PassedToService": true}}});
        let at = |level, statements: Value| {
            let text = json!({"Id": "a", "Statement": statements}).to_string();
            let text = downgraded(&text, level)?;
            assert_eq!(check(&Policy::of_resource(&text).unwrap(), level), Ok(()));
            serde_json::from_str::<Value>(&text).ok()
        };
        let old = FeatureLevel::BASELINE;
        let mixed = json!([other, deny, other]);
        assert_eq!(at(old, mixed.clone()), Some(json!({"Id": "a", "Statement": [deny]})));
        assert_eq!(at(old, json!([other])), Some(json!({"Id": "a"})));
        assert_eq!(at(old, other), Some(json!({"Id": "a"})));
        assert_eq!(at(old, deny), None);
        assert_eq!(at(FeatureLevel::LATEST, mixed), None);
    }
}
