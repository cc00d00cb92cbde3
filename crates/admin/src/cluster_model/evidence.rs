//! The evidence of a prediction, and its index by region and table.
//!
//! Tested by `readiness/tests.rs`.

use crate::tool_tables::is_application_table;
use crate::types::{
    DiskCondition, GlobalTableFacts, LocalTableFacts, Measurement, NodeEvidence, RegionEvidence,
    RegionFacts, ReplicaFacts, ReplicaState, RouterStatus, TableObjective,
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default)]
pub struct Evidence {
    /// The nodes that responded. One node of each region includes a view of its region.
    pub nodes: Vec<NodeEvidence>,
    /// Each router's admin URL and status. Without routers, clients are assumed to move to the oldest surviving region.
    pub routers: Vec<(String, RouterStatus)>,
    /// The admin URLs of the routers that did not report their status.
    pub unchecked_routers: Vec<String>,
    /// The objectives, by table name.
    pub objectives: BTreeMap<String, TableObjective>,
    pub measurements: Vec<Measurement>,
    /// What the outage records say about the measurements, by their `run` and `at_ms`.
    pub measured_outages: BTreeMap<(String, u64), MeasuredOutage>,
    /// The checks that could not be made. These and the `concerns` apply to the loss of every region.
    pub problems: Vec<String>,
    pub concerns: Vec<String>,
}

/// The outage in which a measurement was made.
#[derive(Debug, Clone, Copy)]
pub struct MeasuredOutage {
    pub began_ms: u64,
    /// Whether the records show that the region was not marked Lost in it.
    pub is_unmarked: bool,
}

/// All tables of one name: a global table, and the copies in the regions, which can be unrelated tables.
#[derive(Default)]
pub(crate) struct Table<'e> {
    pub name: &'e str,
    pub global: Option<&'e GlobalTableFacts>,
    /// The copies, by region name.
    pub copies: BTreeMap<&'e str, &'e LocalTableFacts>,
    /// The regions without a view in which a router knows the table, and no healthy region that has it.
    pub unreachable_in: BTreeSet<&'e str>,
}

impl Evidence {
    pub(crate) fn outage_of(&self, measured: &Measurement) -> Option<MeasuredOutage> {
        self.measured_outages.get(&(measured.run.clone(), measured.at_ms)).copied()
    }

    /// The tables that routers know only in regions that have provided no view, each with those regions.
    pub(crate) fn unreachable_tables(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut tables: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for region in self.routers.iter().flat_map(|(_, router)| &router.regions) {
            if self.nodes.iter().any(|node| node.region == region.name && node.view.is_some()) {
                continue;
            }
            for table in &region.unreachable_tables {
                tables.entry(table).or_default().insert(&region.name);
            }
        }
        tables
    }
}

impl<'e> Table<'e> {
    pub(crate) fn copy_in(&self, region: &str) -> Option<&'e LocalTableFacts> {
        self.copies.get(region).copied()
    }

    /// The id of the table that has this name in a region.
    pub(crate) fn id_in(&self, region: &str) -> Option<u64> {
        if let Some(copy) = self.copy_in(region) {
            return Some(copy.id);
        }
        let global = self.global?;
        let replica = global.replicas.iter().find(|replica| replica.region == region)?;
        (replica.state != ReplicaState::CreationFailed).then_some(global.id)
    }

    /// The global table, if that is what has this name in a region.
    pub(crate) fn global_in(&self, region: &str) -> Option<&'e GlobalTableFacts> {
        self.global.filter(|global| self.id_in(region) == Some(global.id))
    }

    pub(crate) fn replicas(&self) -> &'e [ReplicaFacts] {
        self.global.map(|global| global.replicas.as_slice()).unwrap_or_default()
    }

    /// The regions whose replicas are in a state.
    pub(crate) fn regions_with(&self, state: ReplicaState) -> Vec<&'e str> {
        let replicas = self.replicas().iter().filter(|replica| replica.state == state);
        replicas.map(|replica| replica.region.as_str()).collect()
    }

    pub(crate) fn is_complete_in(&self, region: &str) -> bool {
        self.replicas().iter().any(|it| it.region == region && it.state == ReplicaState::Active)
    }

    /// Whether a region has a table of this name, even an incomplete or unreachable one.
    pub(crate) fn exists_in(&self, region: &str) -> bool {
        self.id_in(region).is_some() || self.unreachable_in.contains(region)
    }

    /// The regions that have all items of the table that has this name in `region`.
    pub(crate) fn complete_copies<'r>(&self, region: &'r str) -> Vec<&'r str>
    where
        'e: 'r,
    {
        if self.global_in(region).is_some() {
            self.regions_with(ReplicaState::Active)
        } else if self.exists_in(region) {
            vec![region]
        } else {
            Vec::new()
        }
    }

    /// How far the replica in `target` is behind `origin`.
    pub(crate) fn lag_ms(&self, origin: &str, target: &str) -> Option<u64> {
        self.copy_in(target)?.lag_ms.get(origin).copied()
    }
}

pub(crate) struct Cluster<'e> {
    pub evidence: &'e Evidence,
    /// The view with the newest global state.
    pub newest: &'e RegionEvidence,
    /// The views, by region name.
    pub views: BTreeMap<&'e str, &'e RegionEvidence>,
    /// The members that responded.
    pub nodes: Vec<&'e NodeEvidence>,
    /// The nodes that at least one responding member reports as alive.
    pub live: BTreeSet<u64>,
    /// All tables, including those of drills and monitors.
    pub tables: BTreeMap<&'e str, Table<'e>>,
}

impl<'e> Cluster<'e> {
    /// Returns `None` if no node has provided a view.
    pub(crate) fn of(evidence: &'e Evidence) -> Option<Cluster<'e>> {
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
            tables.insert(name, Table { name, global: Some(global), ..Table::default() });
        }
        for (&region, &view) in &views {
            for copy in &view.tables {
                let name = copy.name.as_str();
                let table = tables.entry(name).or_insert(Table { name, ..Table::default() });
                table.copies.insert(region, copy);
            }
        }
        for (name, mut regions) in evidence.unreachable_tables() {
            // A router remembers the tables of a region that has been removed.
            regions.retain(|region| newest.regions.iter().any(|it| it.name == *region));
            if !regions.is_empty() {
                let table = tables.entry(name).or_insert(Table { name, ..Table::default() });
                table.unreachable_in = regions;
            }
        }
        Some(Cluster { evidence, newest, views, nodes, live, tables })
    }

    /// The regions, oldest first.
    pub(crate) fn regions(&self) -> &'e [RegionFacts] {
        &self.newest.regions
    }

    pub(crate) fn region(&self, name: &str) -> Option<&'e RegionFacts> {
        self.regions().iter().find(|region| region.name == name)
    }

    pub(crate) fn view(&self, region: &str) -> Option<&'e RegionEvidence> {
        self.views.get(region).copied()
    }

    /// The nodes of a region that responded.
    pub(crate) fn nodes_in(&self, region: &str) -> Vec<&'e NodeEvidence> {
        self.nodes.iter().copied().filter(|node| node.region == region).collect()
    }

    /// Whether a member of a region did not respond, although another node reports it as alive.
    pub(crate) fn has_unchecked_nodes(&self, region: &str) -> bool {
        let mut members = self.region(region).into_iter().flat_map(|it| &it.nodes);
        members.any(|id| self.live.contains(id) && self.nodes.iter().all(|it| it.node != *id))
    }

    /// Why the nodes of a region, which all report that they are short of disk, accept no writes.
    pub(crate) fn describe_disk_shortage(&self, region: &str) -> String {
        let nodes = self.nodes_in(region);
        let with = |condition: DiskCondition| {
            let found = nodes.iter().find(|it| it.disk_condition.as_ref() == Some(&condition));
            found.map(|it| it.node)
        };
        if let Some(node) = with(DiskCondition::Lost) {
            format!(
                "the data directory of node {node} of {region} was deleted, replaced or unmounted"
            )
        } else if let Some(node) = with(DiskCondition::ShortOfInodes) {
            format!("node {node} of {region} is short of inodes")
        } else {
            format!("every node of {region} is short of disk space")
        }
    }

    pub(crate) fn application_tables(&self) -> Vec<&Table<'e>> {
        self.tables.values().filter(|table| is_application_table(table.name)).collect()
    }
}
