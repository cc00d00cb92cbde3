//! The region's state as requests read it: tables by name, partitions by key.
//!
//! # Invariants
//!
//! - A catalog is immutable. A new one is built after each command and swapped in.
//! - For a table of the catalog, exactly one partition holds any key.
//!
//! Tested beside the code and by `region/tests.rs`.

use super::{PartitionRecord, RegionNode, RegionState, TableRecord};
use crate::collections::shared::Shared;
use meridian_base::{LogIndex, NodeId, PartitionId, RegionId, TableId};
use meridian_derive::ThreadSafe;
use meridian_model::KeyRange;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A [`RegionState`] for routing.
#[derive(Debug, Clone, ThreadSafe)]
pub struct Catalog {
    state: Arc<RegionState>,
    has_policies: bool,
    lacks_policies: bool,
}

impl Catalog {
    pub fn of(state: &Arc<RegionState>) -> Self {
        let has_policies = state.tables().values().any(|table| table.own.has_policies());
        let lacks_policies = state.tables().values().any(|table| table.own.lacks_policy());
        Catalog { state: Arc::clone(state), has_policies, lacks_policies }
    }

    /// The region group's log index at which the catalog was built.
    pub fn applied(&self) -> LogIndex {
        self.state.applied()
    }

    /// The region's id; `None` before the region is initialised.
    pub fn region(&self) -> Option<RegionId> {
        self.state.region()
    }

    pub fn state(&self) -> &RegionState {
        &self.state
    }

    pub fn region_name(&self) -> &str {
        self.state.name()
    }

    /// Whether any table or stream has a resource policy.
    pub fn has_policies(&self) -> bool {
        self.has_policies
    }

    /// Whether any table lacks the policy of its predecessor.
    pub fn lacks_policies(&self) -> bool {
        self.lacks_policies
    }

    /// The table of that name, whatever its status.
    pub fn table(&self, name: &str) -> Option<&Arc<TableRecord>> {
        self.state.tables().get(name).map(Shared::as_arc)
    }

    /// The table of that id.
    pub fn table_by_id(&self, id: TableId) -> Option<&Arc<TableRecord>> {
        self.state.tables.by_id(id).map(Shared::as_arc)
    }

    /// The tables that clients can see and whose names follow `after`, in name order, as ListTables needs them.
    pub fn tables_after<'a>(
        &'a self,
        after: Option<&str>,
    ) -> impl Iterator<Item = &'a Arc<TableRecord>> + 'a {
        // No table has an empty name.
        let tables = self.state.tables().after(after.unwrap_or_default());
        tables.map(|(_, table)| table.as_arc()).filter(|table| table.is_visible())
    }

    /// The partition of that id.
    pub fn partition(&self, id: PartitionId) -> Option<&Arc<PartitionRecord>> {
        self.state.partitions().get(&id).map(Shared::as_arc)
    }

    /// All partitions, by id.
    pub fn partitions(&self) -> impl Iterator<Item = &Arc<PartitionRecord>> {
        self.state.partitions().values().map(Shared::as_arc)
    }

    /// The partitions of a table in the order of their ranges; empty for an unknown table.
    pub fn partitions_of(&self, table: TableId) -> impl Iterator<Item = &Arc<PartitionRecord>> {
        self.route(table).iter().filter_map(|id| self.partition(*id))
    }

    fn route(&self, table: TableId) -> &[PartitionId] {
        self.table_by_id(table).map_or(&[], |table| &table.partitions)
    }

    /// The partition that holds an encoded key.
    pub fn partition_at(&self, table: TableId, key: &[u8]) -> Option<&Arc<PartitionRecord>> {
        let route = self.route(table);
        let begins =
            |id: &PartitionId| self.partition(*id).is_some_and(|p| p.range.start.as_slice() <= key);
        let after = route.partition_point(begins);
        self.partition(*route.get(after.checked_sub(1)?)?)
    }

    /// The partitions that may hold keys of `range`, in order.
    pub fn partitions_over(&self, table: TableId, range: &KeyRange) -> Vec<Arc<PartitionRecord>> {
        let route = self.route(table);
        let ends_before = |id: &PartitionId| {
            let end = self.partition(*id).and_then(|p| p.range.end.as_ref());
            end.is_some_and(|end| *end <= range.start)
        };
        let from = route.iter().skip(route.partition_point(ends_before));
        let from = from.filter_map(|id| self.partition(*id));
        from.take_while(|p| !range.is_empty() && p.range.overlaps(range)).cloned().collect()
    }

    /// The node of that id, removed or not.
    pub fn node(&self, id: NodeId) -> Option<&RegionNode> {
        self.state.nodes().get(&id)
    }

    /// All nodes of the region, including removed ones.
    pub fn nodes(&self) -> &BTreeMap<NodeId, RegionNode> {
        self.state.nodes()
    }
}
