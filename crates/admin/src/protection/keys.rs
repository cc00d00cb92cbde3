//! Plans an access key that can use some tables and nothing else.
//!
//! # Invariants
//!
//! - An existing user is never changed, and gets a key only if it has exactly the requested access.
//!
//! Tested below, and by `tests/operations/security/test_protect.py`.

use crate::types::Identities;
use anyhow::{bail, ensure};
use meridian_control::table_selector::consists_of;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The name of the user's inline policy.
pub const POLICY_NAME: &str = "tables";
const TABLE_NAME_BYTES_MAX: usize = 255;
/// Batches and transactions are authorized by these actions too.
const TABLE_ACTIONS: [&str; 16] = [
    "BatchGetItem",
    "BatchWriteItem",
    "ConditionCheckItem",
    "DeleteItem",
    "DescribeTable",
    "DescribeTimeToLive",
    "GetItem",
    "PartiQLDelete",
    "PartiQLInsert",
    "PartiQLSelect",
    "PartiQLUpdate",
    "PutItem",
    "Query",
    "Scan",
    "SearchVectors",
    "UpdateItem",
];
const INDEX_ACTIONS: [&str; 4] = ["PartiQLSelect", "Query", "Scan", "SearchVectors"];
const STREAM_ACTIONS: [&str; 4] =
    ["DescribeStream", "GetRecords", "GetShardIterator", "ListStreams"];

fn check_patterns(patterns: &[String]) -> anyhow::Result<()> {
    ensure!(!patterns.is_empty(), "name at least one table");
    for pattern in patterns {
        // In an ARN, `*orders` would also match the index `by-orders` of any table.
        let prefix = pattern.strip_suffix('*').unwrap_or(pattern);
        ensure!(
            pattern == "*" || consists_of(prefix, TABLE_NAME_BYTES_MAX, "_-."),
            "`{pattern}` is not the name of a table; write a name such as orders, or its beginning and `*`"
        );
    }
    Ok(())
}

/// Like [`policy`], but with every DynamoDB action. The pattern `*` also covers the actions that name no table.
pub fn management_policy(patterns: &[String]) -> anyhow::Result<Value> {
    check_patterns(patterns)?;
    let mut resources = BTreeSet::new();
    for pattern in patterns {
        if pattern == "*" {
            resources.insert("*".to_owned());
        } else {
            resources.extend(
                ["", "/*"].map(|suffix| format!("arn:aws:dynamodb:*:*:table/{pattern}{suffix}")),
            );
        }
    }
    let statement = json!({"Effect": "Allow", "Action": "dynamodb:*", "Resource": resources});
    Ok(json!({"Version": "2012-10-17", "Statement": [statement]}))
}

/// The identity policy for the tables with these names, each of which may end with `*`.
pub fn policy(patterns: &[String]) -> anyhow::Result<Value> {
    check_patterns(patterns)?;
    let patterns = BTreeSet::from_iter(patterns);
    let statement = |actions: &[&str], suffix: &str| {
        let actions = actions.iter().map(|action| format!("dynamodb:{action}"));
        let resources =
            patterns.iter().map(|it| format!("arn:aws:dynamodb:*:*:table/{it}{suffix}"));
        json!({"Effect": "Allow", "Action": Vec::from_iter(actions), "Resource": Vec::from_iter(resources)})
    };
    let statements = [
        statement(&TABLE_ACTIONS, ""),
        statement(&INDEX_ACTIONS, "/index/*"),
        statement(&STREAM_ACTIONS, "/stream/*"),
    ];
    Ok(json!({"Version": "2012-10-17", "Statement": statements}))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyPlan {
    /// Creates the user with the policy, and its first key.
    NewUser,
    /// The user has only this policy, and so many keys.
    FurtherKey { keys: usize },
}

impl KeyPlan {
    /// Fails if the user exists with any other access.
    pub fn new(identities: &Identities, user: &str, policy: &Value) -> anyhow::Result<KeyPlan> {
        let Some(known) = identities.users.iter().find(|it| it.name == user) else {
            return Ok(KeyPlan::NewUser);
        };
        let owner = [format!("user {user}")];
        let inline = identities.policies.iter().filter(|it| it.inline && it.of == owner);
        let documents =
            inline.map(|it| serde_json::from_str::<Value>(&it.document).unwrap_or_default());
        let documents = Vec::from_iter(documents);
        let has_other_grants = !known.policies.is_empty()
            || !known.admin.is_empty()
            || known.groups.as_ref().is_some_and(|groups| !groups.is_empty());
        let keys = known.keys.unwrap_or(0);
        if !has_other_grants && documents == std::slice::from_ref(policy) {
            return Ok(KeyPlan::FurtherKey { keys });
        }
        if !has_other_grants && documents.is_empty() && keys == 0 {
            bail!(
                "user {user} exists without any access, and this command changes no existing user. Choose another \
                 name, or first run `meridian admin user remove {user}`"
            );
        }
        bail!(
            "user {user} exists with other access, and this command changes no existing user. Choose another name, or \
             run `meridian admin key add {user}` for a key with that user's present access"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Principal, StoredPolicy};

    fn policy_of(patterns: &[&str]) -> anyhow::Result<Value> {
        policy(&Vec::from_iter(patterns.iter().map(|it| (*it).to_owned())))
    }

    #[test]
    fn the_policy_names_only_the_tables_and_only_their_use() {
        let policy = policy_of(&["orders*", "carts", "orders*"]).unwrap();
        assert_eq!(policy, policy_of(&["carts", "orders*"]).unwrap());
        assert_eq!(
            policy["Statement"][2]["Resource"],
            json!([
                "arn:aws:dynamodb:*:*:table/carts/stream/*",
                "arn:aws:dynamodb:*:*:table/orders*/stream/*"
            ])
        );
        for word in
            ["UpdateTable", "DeleteTable", "Create", "Backup", "Policy", "dynamodb:*\"", "Export"]
        {
            assert!(!policy.to_string().contains(word), "{word}");
        }
    }

    #[test]
    fn a_pattern_that_could_match_another_resource_is_refused() {
        for pattern in ["", "*orders", "a*b", "a**", "a?", "a/index/b", "${aws:username}", "a b"] {
            assert!(policy_of(&[pattern]).is_err(), "{pattern}");
        }
        assert!(policy_of(&["*"]).is_ok());
    }

    #[test]
    fn an_existing_user_gets_a_key_only_with_the_same_access() {
        let orders = policy_of(&["orders"]).unwrap();
        let mut identities = Identities::default();
        assert_eq!(KeyPlan::new(&identities, "shop", &orders).unwrap(), KeyPlan::NewUser);
        identities.users.push(Principal {
            name: "shop".into(),
            keys: Some(1),
            ..Principal::default()
        });
        assert!(KeyPlan::new(&identities, "shop", &orders).is_err());
        identities.policies.push(StoredPolicy {
            name: POLICY_NAME.into(),
            of: vec!["user shop".into()],
            inline: true,
            document: format!("{orders:#}"),
        });
        assert_eq!(
            KeyPlan::new(&identities, "shop", &orders).unwrap(),
            KeyPlan::FurtherKey { keys: 1 }
        );
        assert!(KeyPlan::new(&identities, "shop", &policy_of(&["orders*"]).unwrap()).is_err());
        identities.users[0].admin.push("operate".into());
        assert!(KeyPlan::new(&identities, "shop", &orders).is_err());
    }

    #[test]
    fn managing_covers_only_the_named_tables() {
        let statement = |pattern: &str| {
            management_policy(&[pattern.to_owned()]).map(|it| it["Statement"][0].clone())
        };
        let all = json!({"Effect": "Allow", "Action": "dynamodb:*", "Resource": ["*"]});
        assert_eq!(statement("*").unwrap(), all);
        assert_eq!(
            statement("carts").unwrap()["Resource"],
            json!(["arn:aws:dynamodb:*:*:table/carts", "arn:aws:dynamodb:*:*:table/carts/*"])
        );
        assert!(statement("*carts").is_err());
    }
}
