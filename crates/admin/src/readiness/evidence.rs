//! The evidence of a prediction, and its index by region and table.
//!
//! Tested by `readiness/tests.rs`.

use crate::tool_tables::is_application_table;
use crate::types::{
    GlobalTableFacts, LocalTableFacts, Measurement, NodeEvidence, RegionEvidence, RegionFacts,
    ReplicaFacts, ReplicaState, RouterStatus, TableObjective,
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default)]
pub struct Evidence {
    /// The nodes that responded. One of each region has a view.
    pub nodes: Vec<NodeEvidence>,
    /// By admin URL. Without any, clients are assumed to move to the oldest surviving region.
    pub routers: Vec<(String, RouterStatus)>,
    /// By table.
    pub objectives: BTreeMap<String, TableObjective>,
    pub measurements: Vec<Measurement>,
    /// What could not be checked, and concerns the loss of every region.
    pub problems: Vec<String>,
    pub concerns: Vec<String>,
}

/// Everything that has one name: a global table, and the copies in the regions, which can be unrelated tables.
#[derive(Default)]
pub(super) struct Table<'e> {
    pub name: &'e str,
    pub global: Option<&'e GlobalTableFacts>,
    /// By region.
    pub copies: BTreeMap<&'e str, &'e LocalTableFacts>,
}

impl<'e> Table<'e> {
    pub(super) fn copy_in(&self, region: &str) -> Option<&'e LocalTableFacts> {
        self.copies.get(region).copied()
    }

    /// The id of the table that has this name in a region.
    pub(super) fn id_in(&self, region: &str) -> Option<u64> {
        if let Some(copy) = self.copy_in(region) {
            return Some(copy.id);
        }
        let global = self.global?;
        let replica = global.replicas.iter().find(|replica| replica.region == region)?;
        (replica.state != ReplicaState::CreationFailed).then_some(global.id)
    }

    /// The global table, if that is what has this name in a region.
    pub(super) fn global_in(&self, region: &str) -> Option<&'e GlobalTableFacts> {
        self.global.filter(|global| self.id_in(region) == Some(global.id))
    }

    pub(super) fn replicas(&self) -> &'e [ReplicaFacts] {
        self.global.map(|global| global.replicas.as_slice()).unwrap_or_default()
    }

    /// The regions whose replicas are in a state.
    pub(super) fn regions_with(&self, state: ReplicaState) -> Vec<&'e str> {
        let replicas = self.replicas().iter().filter(|replica| replica.state == state);
        replicas.map(|replica| replica.region.as_str()).collect()
    }

    pub(super) fn is_complete_in(&self, region: &str) -> bool {
        self.replicas().iter().any(|it| it.region == region && it.state == ReplicaState::Active)
    }

    /// How far the replica in `target` is behind `origin`.
    pub(super) fn lag_ms(&self, origin: &str, target: &str) -> Option<u64> {
        self.copy_in(target)?.lag_ms.get(origin).copied()
    }
}

pub(super) struct Cluster<'e> {
    pub evidence: &'e Evidence,
    /// The view with the newest global state.
    pub newest: &'e RegionEvidence,
    /// By region.
    pub views: BTreeMap<&'e str, &'e RegionEvidence>,
    /// The members that responded.
    pub nodes: Vec<&'e NodeEvidence>,
    /// The nodes that any of them hears.
    pub live: BTreeSet<u64>,
    /// Including those of drills and monitors.
    pub tables: BTreeMap<&'e str, Table<'e>>,
}

impl<'e> Cluster<'e> {
    /// None without a view.
    pub(super) fn of(evidence: &'e Evidence) -> Option<Cluster<'e>> {
        let mut views: BTreeMap<&'e str, &'e RegionEvidence> = BTreeMap::new();
        for node in &evidence.nodes {
            if let Some(view) = &node.view {
                views.insert(node.region.as_str(), view);
            }
        }
        let newest = views.values().copied().max_by_key(|view| view.revision)?;
        let mut nodes = Vec::from_iter(&evidence.nodes);
        nodes.retain(|node| newest.regions.iter().any(|it| it.nodes.contains(&node.node)));
        let live = nodes.iter().flat_map(|node| node.live_nodes.iter().copied()).collect();
        let mut tables: BTreeMap<&'e str, Table<'e>> = BTreeMap::new();
        for global in &newest.global_tables {
            let name = global.name.as_str();
            tables.insert(name, Table { name, global: Some(global), copies: BTreeMap::new() });
        }
        for (&region, &view) in &views {
            for copy in &view.tables {
                let name = copy.name.as_str();
                let table = tables.entry(name).or_insert(Table { name, ..Table::default() });
                table.copies.insert(region, copy);
            }
        }
        Some(Cluster { evidence, newest, views, nodes, live, tables })
    }

    /// The oldest first.
    pub(super) fn regions(&self) -> &'e [RegionFacts] {
        &self.newest.regions
    }

    pub(super) fn region(&self, name: &str) -> Option<&'e RegionFacts> {
        self.regions().iter().find(|region| region.name == name)
    }

    pub(super) fn view(&self, region: &str) -> Option<&'e RegionEvidence> {
        self.views.get(region).copied()
    }

    /// The nodes of a region that responded.
    pub(super) fn nodes_in(&self, region: &str) -> Vec<&'e NodeEvidence> {
        self.nodes.iter().copied().filter(|node| node.region == region).collect()
    }

    pub(super) fn application_tables(&self) -> Vec<&Table<'e>> {
        self.tables.values().filter(|table| is_application_table(table.name)).collect()
    }
}
