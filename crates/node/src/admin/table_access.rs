//! Evaluates what each caller may do with a table in this region, so that readiness can compare the regions.
//!
//! # Invariants
//!
//! - The result names no user, access key or condition, because listing those needs the permission `identities`.
//!
//! Tested by `tests/operations/regions/test_readiness.py`.

use crate::node::Node;
use meridian_access::{Action, Identity, Permission};
use meridian_admin::types::{Grant, TableAccess};
use meridian_control::region::TableRecord;
use meridian_wire::arn::{index_arn, table_arn};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The greatest product of callers and tables that is evaluated.
const EVALUATIONS_MAX: usize = 50_000;
const TABLE_ACTIONS: [&str; 14] = [
    "BatchGetItem",
    "BatchWriteItem",
    "ConditionCheckItem",
    "DeleteItem",
    "DescribeTable",
    "GetItem",
    "PartiQLDelete",
    "PartiQLInsert",
    "PartiQLSelect",
    "PartiQLUpdate",
    "PutItem",
    "Query",
    "Scan",
    "UpdateItem",
];
const INDEX_ACTIONS: [&str; 4] = ["PartiQLSelect", "Query", "Scan", "SearchVectors"];

/// The callers that this node accepts.
pub(crate) struct Callers {
    region: String,
    requires_keys: bool,
    /// By a digest that is the same in every region.
    identities: BTreeMap<u32, Arc<Identity>>,
}

impl Callers {
    /// Returns `None` if there are too many to evaluate for `tables` tables.
    pub(crate) fn of(node: &Node, tables: usize) -> Option<Callers> {
        let requires_keys = node.clients.requires_keys;
        let mut identities = BTreeMap::new();
        // The keys of one user have the same policies, except in the credentials file.
        for identity in node.identities.keys.identities(node.context.options.clock.now_ms()) {
            identities.insert(digest(identity.user.arn()), identity);
        }
        for id in node.clients.file_key_ids.iter().flat_map(|list| list()) {
            if let Some(key) = (node.identities.file_keys)(&id) {
                identities.insert(digest(&id), Arc::clone(&key.identity));
            }
        }
        if requires_keys && identities.len().saturating_mul(tables) > EVALUATIONS_MAX {
            return None;
        }
        Some(Callers { region: node.context.options.region.clone(), requires_keys, identities })
    }

    pub(crate) fn access_to(&self, table: &TableRecord) -> TableAccess {
        if !self.requires_keys {
            return TableAccess { is_open: true, grants: Vec::new() };
        }
        let mut callers_by_actions: BTreeMap<_, Vec<u32>> = BTreeMap::new();
        for (caller, identity) in &self.identities {
            let actions = self.allowed_actions(identity, table);
            if !actions.is_empty() {
                callers_by_actions.entry(actions).or_default().push(*caller);
            }
        }
        let mut grants = Vec::new();
        for (actions, callers) in callers_by_actions {
            grants.push(Grant { callers, actions });
        }
        TableAccess { is_open: false, grants }
    }

    fn allowed_actions(
        &self,
        identity: &Identity,
        table: &TableRecord,
    ) -> BTreeMap<String, Option<u32>> {
        // As in the authorization of requests, a stored policy that cannot be parsed is ignored.
        let policy = table.own.policy_of(None).and_then(|stored| stored.parse().ok());
        let mut allowed = BTreeMap::new();
        let mut evaluate = |names: &[&str], arn: &str, suffix: &str| {
            for name in names {
                let action = Action::named(name).expect("the lists name only known actions");
                let conditions = match identity.permission(action, arn, &self.region, policy) {
                    Permission::Never => continue,
                    Permission::Conditional(conditions) => Some(digest(&conditions)),
                    Permission::Always => None,
                };
                allowed.insert(format!("{name}{suffix}"), conditions);
            }
        };
        evaluate(&TABLE_ACTIONS, &table_arn(&self.region, &table.name), "");
        for index in table.definition.index_names() {
            let arn = index_arn(&self.region, &table.name, index);
            evaluate(&INDEX_ACTIONS, &arn, &format!(" of index {index}"));
        }
        allowed
    }
}

fn digest(text: &str) -> u32 {
    crc32fast::hash(text.as_bytes())
}
