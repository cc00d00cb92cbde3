//! Configures the log and the engine with each table's data key, as recorded in the region state.
//!
//! # Invariants
//!
//! - A table's key is chosen before a replica of it is opened, and is kept until the replica is
//!   removed.
//! - A node accepts no new replica of a table that requires a key which the node lacks. Existing
//!   replicas keep their current key.
//!
//! Tested by `cluster_tests/security/named_keys.rs`.

use crate::context::NodeContext;
use meridian_base::{GroupId, LogIndex, NodeId};
use meridian_control::key_name;
use meridian_control::region::{Catalog, PartitionRecord, RegionState, TableRecord};
use meridian_partition::layout;
use meridian_raft::log::NodeLog;
use meridian_storage::KeyChoice;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Mutex;

/// The named keys of a node.
pub struct TableKeys {
    names: Vec<String>,
    /// The number of each name's data key. It is empty if the node stores nothing on disk.
    numbers: BTreeMap<String, u32>,
    /// The setting `require_named_keys`.
    are_required: bool,
    followed: Mutex<Followed>,
}

#[derive(Default)]
struct Followed {
    /// The log index of the region state according to which the keys were chosen.
    applied: LogIndex,
    /// True while keys may still be assigned to deleted tables.
    has_leftovers: bool,
    /// Pairs of a table and a key that this node lacks, so that each is logged only once.
    lacking: BTreeSet<(String, String)>,
}

/// The `KMSMasterKeyId` of a table in this region. A global index has that of its table.
fn key_of<'a>(state: &'a RegionState, table: &'a TableRecord) -> Option<&'a str> {
    let owner = state.base_table(table).unwrap_or(table);
    owner.definition.key_in(state.name())
}

/// Why a table is not encrypted with the key that its `KMSMasterKeyId` names.
#[derive(Debug, PartialEq, Eq)]
pub enum KeyMismatch {
    /// The name was accepted without named keys, and no node of the region has that key.
    Unused { name: String },
    /// These nodes of the region lack the key.
    Missing { name: String, nodes: Vec<NodeId> },
    /// A node that stores the table has not reported its keys to this one.
    Unconfirmed,
}

/// The nodes of the region, and whether each has a key, if it has reported its keys.
fn key_holders(node: &NodeContext, state: &RegionState, name: &str) -> Vec<(NodeId, Option<bool>)> {
    let has_key = |id| Some(node.performance.named_keys(id)?.iter().any(|known| known == name));
    let members = state.nodes().iter().filter(|(_, known)| !known.state.is_removed());
    members.map(|(id, _)| (*id, has_key(*id))).collect()
}

/// A node of the region that is known to lack a key.
pub fn node_without_key(node: &NodeContext, name: &str) -> Option<NodeId> {
    let holders = key_holders(node, &node.control.region_state(), name);
    holders.into_iter().find(|(_, has_key)| *has_key == Some(false)).map(|(id, _)| id)
}

/// Compares a table's key with those that the region's nodes have reported.
pub fn key_mismatch(node: &NodeContext, table: &TableRecord) -> Option<KeyMismatch> {
    let state = node.control.region_state();
    let key = key_of(&state, table)?;
    let name = key_name::extract_name(key)?.to_owned();
    let mut nodes = Vec::new();
    let mut is_expected = key_name::is_required(key);
    let stores = |id: NodeId| {
        let mut records =
            table.all_partitions().filter_map(|partition| state.partitions().get(&partition));
        records.any(|record| record.replicas.voters.contains(&id))
    };
    let mut is_unconfirmed = false;
    for (id, has_key) in key_holders(node, &state, &name) {
        match has_key {
            Some(true) => is_expected = true,
            Some(false) => nodes.push(id),
            None => is_unconfirmed |= stores(id),
        }
    }
    if nodes.is_empty() {
        return is_unconfirmed.then_some(KeyMismatch::Unconfirmed);
    }
    Some(if is_expected {
        KeyMismatch::Missing { name, nodes }
    } else {
        KeyMismatch::Unused { name }
    })
}

/// The prefixes of the engine keys of a table and its partitions.
fn key_prefixes(table: &TableRecord) -> impl Iterator<Item = Vec<u8>> {
    let of_partitions = table.all_partitions().flat_map(layout::partition_ranges);
    let ranges = layout::whole_table(table.id).into_iter().chain(of_partitions);
    ranges.filter_map(|range| match range.start {
        Bound::Included(prefix) => Some(prefix),
        Bound::Excluded(_) | Bound::Unbounded => None,
    })
}

fn groups(table: &TableRecord) -> impl Iterator<Item = u64> {
    table.all_partitions().map(|id| GroupId::Partition(id).to_u64())
}

impl TableKeys {
    pub fn new(
        names: Vec<String>,
        numbers: BTreeMap<String, u32>,
        are_required: bool,
    ) -> TableKeys {
        TableKeys { names, numbers, are_required, followed: Mutex::default() }
    }

    /// Whether the API refuses a key that would have no effect.
    pub fn are_required(&self) -> bool {
        self.are_required
    }

    pub fn names(&self) -> &[String] {
        &self.names
    }

    fn unknown_key<'a>(&self, key: &'a str) -> Option<&'a str> {
        key_name::extract_name(key).filter(|name| !self.names.iter().any(|known| known == name))
    }

    /// The name in a stored `KMSMasterKeyId`, if that key is required and this node lacks it.
    pub fn missing_required_key<'a>(&self, key: Option<&'a str>) -> Option<&'a str> {
        self.unknown_key(key.filter(|key| key_name::is_required(key))?)
    }

    /// Whether this node refuses a new replica of a partition because it lacks the table's key.
    pub fn refuses_replica(
        &self,
        log: &NodeLog,
        catalog: &Catalog,
        record: &PartitionRecord,
    ) -> bool {
        let state = catalog.state();
        let key = state.table_by_id(record.table).and_then(|table| key_of(state, table));
        // A child continues its parent's replica.
        let mut own = std::iter::once(record.id).chain(record.parent);
        self.missing_required_key(key).is_some()
            && !own.any(|id| log.has_group(GroupId::Partition(id).to_u64()))
    }

    /// Chooses the keys of the region's current tables. The keys of deleted tables stay assigned.
    pub fn follow(&self, node: &NodeContext) {
        let mut followed = self.followed.lock().expect("the lock is not poisoned");
        let state = node.control.region_state();
        if followed.applied != state.applied() {
            followed.applied = state.applied();
            followed.has_leftovers = true;
            self.choose_keys(node, &state, true);
            self.log_missing_keys(&state, &mut followed.lacking);
        }
    }

    /// Unassigns the keys of deleted tables once none of their replicas remains. Files that still hold their data are
    /// then rewritten without those keys. `is_idle` indicates that no replica is being opened.
    pub fn release(&self, node: &NodeContext, is_idle: impl Fn() -> bool) {
        let mut followed = self.followed.lock().expect("the lock is not poisoned");
        let state = node.control.region_state();
        // A replica's log is the last part of it to be removed.
        let is_gone = |group| match GroupId::from_u64(group) {
            GroupId::Partition(id) => state.partitions().get(&id).is_none(),
            GroupId::Global(_) | GroupId::Region => false,
        };
        let is_due = followed.has_leftovers && followed.applied == state.applied();
        if is_due && is_idle() && !node.log.known_groups().into_iter().any(is_gone) {
            followed.has_leftovers = false;
            self.choose_keys(node, &state, false);
        }
    }

    fn choose_keys(&self, node: &NodeContext, state: &RegionState, keeps_others: bool) {
        let Some(cipher) = &node.options.cipher else { return };
        let Some(before) = cipher.choice() else { return };
        let mut next = if keeps_others { KeyChoice::clone(&before) } else { KeyChoice::default() };
        next.is_decided = true;
        for table in state.tables().values() {
            let of_groups = groups(table).find_map(|group| before.groups.get(&group));
            let previous = || {
                of_groups
                    .or_else(|| key_prefixes(table).find_map(|kind| before.by_prefix.get(&kind)))
            };
            let name = key_of(state, table).and_then(key_name::extract_name);
            let outlives_its_table =
                table.index_of.is_some_and(|id| state.table_by_id(id).is_none());
            let number = if outlives_its_table {
                previous()
            } else {
                name.and_then(|name| self.numbers.get(name).or_else(previous))
            };
            if let Some(number) = number {
                next.by_prefix.extend(key_prefixes(table).map(|kind| (kind, *number)));
                next.groups.extend(groups(table).map(|group| (group, *number)));
            } else if of_groups.is_some() || !before.is_decided {
                for kind in key_prefixes(table) {
                    next.by_prefix.remove(&kind);
                }
                for group in groups(table) {
                    next.groups.remove(&group);
                }
            }
        }
        if next != *before {
            cipher.choose(|choice| *choice = next);
        }
    }

    /// Logs the tables whose key this node lacks. On a node without named keys, only a required key counts.
    fn log_missing_keys(&self, state: &RegionState, logged: &mut BTreeSet<(String, String)>) {
        let tables = state.tables().values().filter(|table| table.index_of.is_none());
        let lacking = tables.filter_map(|table| {
            let key = key_of(state, table)?;
            let name = if self.names.is_empty() {
                self.missing_required_key(Some(key))
            } else {
                self.unknown_key(key)
            }?;
            Some((table.name.clone(), name.to_owned()))
        });
        let lacking: BTreeSet<(String, String)> = lacking.collect();
        for (table, key) in lacking.difference(logged) {
            tracing::error!(
                table,
                key,
                "a table uses a key that is not among this node's named_keys"
            );
        }
        metrics::gauge!("meridian_tables_without_key").set(lacking.len() as f64);
        *logged = lacking;
    }
}
