//! Decides which global and vector indexes to create and delete in the target.
//!
//! An item that is older than an index may have an invalid key for it. It stays in the table but cannot be written
//! again, so the target's index is deleted and created again later. Indexes also follow the changes at the source.
//!
//! # Invariants
//!
//! - The plan is saved before an index is deleted, so its definition survives an interruption.
//! - An entry is removed only when a description of the target shows that it is done.
//!
//! Tested below.

use crate::tables::{Description, INDEX_SETTINGS, array_elements, select_members};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    is_vector: bool,
    /// The members of a `Create` action, without capacity.
    definition: Value,
    /// The type of each key attribute.
    attributes: BTreeMap<String, Value>,
    /// `ProvisionedThroughput` or `OnDemandThroughput`, if the index is to keep it.
    capacity: Option<Value>,
}

impl Index {
    fn new(table: &Description, index: &Value, is_vector: bool) -> Index {
        let mut definition = Value::Object(select_members(index, &INDEX_SETTINGS));
        if let Some(Value::Array(names)) = definition.pointer_mut("/Projection/NonKeyAttributes") {
            names.sort_by_key(Value::to_string);
        }
        let keys = array_elements(&index["KeySchema"])
            .iter()
            .chain(array_elements(&index["SearchSchema"]));
        let attributes = keys.filter_map(|key| {
            let name = key["AttributeName"].as_str()?;
            Some((name.to_owned(), table.attribute_type(name)?.clone()))
        });
        Index { is_vector, definition, attributes: attributes.collect(), capacity: None }
    }

    fn accepts_the_same_items(&self, other: &Index) -> bool {
        let is_equal = |name: &str| self.definition[name] == other.definition[name];
        self.attributes == other.attributes && is_equal("VectorAttribute") && is_equal("Dimensions")
    }

    fn create_request(&self, target: &Description) -> Value {
        let mut create = self.definition.clone();
        let kept = self.capacity.clone().filter(|it| it.get(target.capacity_setting()).is_some());
        let inherited = || target.provisioned_reads().and_then(|_| target.capacity(&target.0));
        if let Some(capacity) = kept.or_else(inherited).filter(|_| !self.is_vector) {
            create[target.capacity_setting()] = capacity[target.capacity_setting()].clone();
        }
        let mut request = update_request(self.is_vector, json!({ "Create": create }));
        let define = |(name, kind): (&String, &Value)| json!({ "AttributeName": name, "AttributeType": kind });
        if !self.attributes.is_empty() {
            request["AttributeDefinitions"] = self.attributes.iter().map(define).collect();
        }
        request
    }
}

fn update_request(is_vector: bool, action: Value) -> Value {
    let member = if is_vector { "VectorIndexUpdates" } else { "GlobalSecondaryIndexUpdates" };
    json!({ member: [action] })
}

/// The name and the description of each global or vector index, and whether it is a vector index.
fn index_descriptions(table: &Description) -> impl Iterator<Item = (&str, &Value, bool)> {
    let kinds = [("GlobalSecondaryIndexes", false), ("VectorIndexes", true)];
    kinds.into_iter().flat_map(move |(kind, is_vector)| {
        let indexes = array_elements(&table.0[kind]).iter();
        indexes.filter_map(move |it| Some((it["IndexName"].as_str()?, it, is_vector)))
    })
}

/// The global and vector indexes that are not being deleted.
fn indexes_of(table: &Description) -> BTreeMap<String, Index> {
    let kept = index_descriptions(table).filter(|(_, it, _)| it["IndexStatus"] != "DELETING");
    kept.map(|(name, it, is_vector)| (name.to_owned(), Index::new(table, it, is_vector))).collect()
}

/// The indexes of the source that the target lacks or defines differently.
pub fn missing_indexes(source: &Description, target: &Description) -> Vec<String> {
    let with_local = |table: &Description| {
        let local = array_elements(&table.0["LocalSecondaryIndexes"]).iter().filter_map(|it| {
            Some((it["IndexName"].as_str()?.to_owned(), Index::new(table, it, false)))
        });
        BTreeMap::from_iter(local.chain(indexes_of(table)))
    };
    let present = with_local(target);
    let absent = with_local(source).into_iter().filter(|(name, it)| present.get(name) != Some(it));
    absent.map(|(name, _)| name).collect()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Done,
    /// The target is changing.
    Wait,
    /// Each contains the index's name, and an UpdateTable request without the table's name.
    Delete(String, Value),
    Create(String, Value),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexPlan {
    /// The source's indexes when it was last described.
    source: BTreeMap<String, Index>,
    to_delete: BTreeSet<String>,
    to_create: BTreeMap<String, Index>,
}

impl IndexPlan {
    /// Creates the plan for a target that is created with the source's indexes.
    pub fn new(source: &Description) -> IndexPlan {
        IndexPlan { source: indexes_of(source), ..IndexPlan::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.to_delete.is_empty() && self.to_create.is_empty()
    }

    pub fn pending_creations(&self) -> Vec<String> {
        self.to_create.keys().cloned().collect()
    }

    /// Plans to repeat the changes that have been made to the source's indexes.
    pub fn follow(&mut self, source: &Description) {
        let current = indexes_of(source);
        for (name, _) in self.source.iter().filter(|(name, it)| current.get(*name) != Some(it)) {
            self.to_create.remove(name);
            self.to_delete.insert(name.clone());
        }
        for (name, index) in current.iter().filter(|(name, it)| self.source.get(*name) != Some(it))
        {
            self.to_create.insert(name.clone(), index.clone());
        }
        self.source = current;
    }

    /// Plans to delete an index that rejects an item, and to create it again. Returns false if the index is specific
    /// to the target, so that the item does not predate it.
    pub fn defer(&mut self, name: &str, source: &Description, target: &Description) -> bool {
        let Some((_, description, is_vector)) = index_descriptions(target).find(|it| it.0 == name)
        else {
            return array_elements(&target.0["LocalSecondaryIndexes"])
                .iter()
                .all(|it| it["IndexName"] != name);
        };
        if self.to_delete.contains(name) {
            return true;
        }
        let index = Index::new(target, description, is_vector);
        if indexes_of(source).get(name).is_none_or(|it| !it.accepts_the_same_items(&index)) {
            return false;
        }
        let capacity = target.capacity(description);
        self.to_create.insert(name.to_owned(), Index { capacity, ..index });
        self.to_delete.insert(name.to_owned());
        true
    }

    /// Forgets what the target has completed, and returns the next step. Only one index can change at a time.
    pub fn next(&mut self, target: &Description, may_create: impl Fn(&str) -> bool) -> Step {
        let find = |name: &str| index_descriptions(target).find(|it| it.0 == name);
        let is_active = |index: &Value| index["IndexStatus"] == "ACTIVE";
        self.to_delete.retain(|name| find(name).is_some());
        self.to_create.retain(|name, _| {
            self.to_delete.contains(name) || !find(name).is_some_and(|it| is_active(it.1))
        });
        let is_blocked = |name: &str| {
            let blocks = |(other, index, _): (&str, &Value, bool)| {
                index["IndexStatus"] == "DELETING" || (other != name && !is_active(index))
            };
            !target.is_active() || index_descriptions(target).any(blocks)
        };
        if !self.to_delete.is_empty() {
            let next = self.to_delete.iter().find(|name| !is_blocked(name)).and_then(|it| find(it));
            return next.map_or(Step::Wait, |(name, _, is_vector)| {
                let action = json!({ "Delete": { "IndexName": name } });
                Step::Delete(name.to_owned(), update_request(is_vector, action))
            });
        }
        match self.to_create.iter().find(|(name, _)| may_create(name)) {
            None => Step::Done,
            Some((name, _)) if find(name).is_some() || is_blocked(name) => Step::Wait,
            Some((name, index)) => Step::Create(name.clone(), index.create_request(target)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A provisioned table. Each index has a name, a key attribute and a status.
    fn table(indexes: &[(&str, &str, &str)]) -> Description {
        let units = |units: u32| json!({ "ReadCapacityUnits": units, "WriteCapacityUnits": units });
        let index = |(name, key, status): &(&str, &str, &str)| {
            json!({ "IndexName": name, "KeySchema": [{ "AttributeName": key }], "IndexStatus": status,
                "ProvisionedThroughput": units(7) })
        };
        let attributes = ["x", "y"].map(|it| json!({ "AttributeName": it, "AttributeType": "S" }));
        Description(json!({
            "TableStatus": "ACTIVE",
            "AttributeDefinitions": attributes,
            "ProvisionedThroughput": units(50),
            "GlobalSecondaryIndexes": Vec::from_iter(indexes.iter().map(index)),
            "LocalSecondaryIndexes": [{ "IndexName": "local" }],
        }))
    }

    fn created(step: Step) -> Value {
        let Step::Create(_, request) = step else { panic!("{step:?}") };
        request["GlobalSecondaryIndexUpdates"][0]["Create"].clone()
    }

    #[test]
    fn a_violated_index_is_deleted_and_returns_with_its_capacity() {
        let mut plan = IndexPlan::default();
        let with = table(&[("a", "x", "ACTIVE")]);
        assert!(plan.defer("a", &with, &with));
        assert!(matches!(plan.next(&with, |_| true), Step::Delete(..)));
        assert_eq!(plan.next(&table(&[("a", "x", "DELETING")]), |_| true), Step::Wait);
        assert_eq!(plan.next(&table(&[]), |_| false), Step::Done);
        let create = created(plan.next(&table(&[]), |_| true));
        assert_eq!(create["ProvisionedThroughput"]["ReadCapacityUnits"], 7);
        assert_eq!(plan.next(&table(&[("a", "x", "CREATING")]), |_| true), Step::Wait);
        assert_eq!((plan.next(&with, |_| true), plan.is_empty()), (Step::Done, true));
    }

    #[test]
    fn an_index_of_the_target_alone_is_never_deleted() {
        let mut plan = IndexPlan::default();
        let target = table(&[("a", "x", "ACTIVE")]);
        assert!(!plan.defer("a", &table(&[]), &target) && !plan.defer("local", &target, &target));
        assert!(!plan.defer("a", &table(&[("a", "y", "ACTIVE")]), &target) && plan.is_empty());
    }

    #[test]
    fn a_missing_local_index_is_reported() {
        assert_eq!(missing_indexes(&table(&[]), &Description(json!({}))), ["local"]);
    }

    #[test]
    fn an_index_that_the_source_has_redefined_is_replaced() {
        let old = table(&[("a", "x", "ACTIVE")]);
        let new = table(&[("a", "y", "CREATING")]);
        assert_eq!(missing_indexes(&new, &old), ["a"]);
        let mut plan = IndexPlan::new(&old);
        plan.follow(&new);
        assert!(matches!(plan.next(&old, |_| true), Step::Delete(..)));
        let create = created(plan.next(&table(&[]), |_| true));
        assert_eq!(create["KeySchema"][0]["AttributeName"], "y");
        assert_eq!(create["ProvisionedThroughput"]["ReadCapacityUnits"], 50);
        plan.follow(&table(&[]));
        assert_eq!(plan.next(&table(&[]), |_| true), Step::Done);
    }
}
