//! Estimates whether the survivors have the CPU, the disk space and the throughput limits for the present load.
//!
//! # Invariants
//!
//! - The estimates extrapolate the last minute, and every summary says that it is an estimate.
//!
//! Tested by `readiness/tests.rs`.

use crate::cluster_model::loss::Loss;
use crate::types::{
    CapacityEstimate, CapacityResource, Headroom, NodeEvidence, TableLoad, TableOutlook,
};
use std::collections::BTreeMap;

/// The utilization above which a resource has no room for a peak.
const TIGHT_RATIO: f64 = 0.8;
/// A disk is insufficient if it fills within the first duration, and tight if it fills within the second.
const DISK_INSUFFICIENT_S: f64 = 3_600.0;
const DISK_TIGHT_S: f64 = 86_400.0;
/// The size of a change without its item, and the size assumed for an item whose size is not known.
const CHANGE_OVERHEAD_BYTES: u64 = 100;
const ITEM_BYTES_DEFAULT: u64 = 1_024;
const REPLICAS_PER_PARTITION: usize = 3;

struct Demand<'d> {
    loss: &'d Loss<'d>,
    /// By application table, the region that serves it after the loss, if any.
    destinations: BTreeMap<&'d str, Option<&'d str>>,
    /// Where the requests for other tables go.
    fallback: Option<&'d str>,
}

pub(super) fn estimates(loss: &Loss<'_>, tables: &[TableOutlook]) -> Vec<CapacityEstimate> {
    let fallback = match loss.after.cluster.evidence.routers.first() {
        Some((_, router)) => loss.after.target(router),
        None => loss.after.target(&loss.before.assumed_router(loss.region)),
    };
    let destinations = tables.iter().map(|it| (it.table.as_str(), it.served_in.as_deref()));
    let demand = Demand { loss, destinations: destinations.collect(), fallback };
    let mut estimates = Vec::new();
    for region in loss.after.region_names().into_iter().filter(|it| loss.after.is_running(it)) {
        if loss.after.is_witness(region) {
            continue;
        }
        estimates.extend([demand.estimate_cpu(region), demand.estimate_disk(region)]);
        estimates.extend(demand.estimate_throughput(region));
    }
    estimates
}

fn headroom(needed: f64, available: f64) -> Headroom {
    if needed > available {
        Headroom::Insufficient
    } else if needed > available * TIGHT_RATIO {
        Headroom::Tight
    } else {
        Headroom::Sufficient
    }
}

fn unknown_estimate(region: &str, resource: CapacityResource, what: &str) -> CapacityEstimate {
    let summary = format!("there is no estimate for {region}, because the {what} was not reported");
    CapacityEstimate { region: region.to_owned(), resource, summary, ..CapacityEstimate::default() }
}

fn cores_of(node: &NodeEvidence) -> f64 {
    let cores = node.cores as f64;
    node.cpu_quota_cores.map_or(cores, |quota| quota.min(cores))
}

/// Without a limit, consumed capacity is not counted, so each request is taken to cost the minimum.
fn units_per_s(load: &TableLoad) -> f64 {
    load.units_per_s.unwrap_or(load.requests_per_s * if load.is_write { 1.0 } else { 0.5 })
}

impl<'d> Demand<'d> {
    fn load_in(&self, region: &str) -> Vec<&'d TableLoad> {
        let nodes = self.loss.after.cluster.nodes_in(region);
        nodes.into_iter().flat_map(|node| &node.load).collect()
    }

    /// The load that moves from the lost region to a survivor.
    fn load_moved_to(&self, region: &str) -> Vec<&'d TableLoad> {
        let mut moved = self.load_in(self.loss.region);
        moved.retain(|load| {
            let table = load.table.split('/').next().unwrap_or_default();
            self.destinations.get(table).copied().unwrap_or(self.fallback) == Some(region)
        });
        moved
    }

    /// The cores that a region's nodes use, and those that they have. None unless each node has reported them.
    fn cores_in(&self, region: &str) -> Option<(f64, f64)> {
        let cluster = self.loss.after.cluster;
        let nodes = cluster.nodes_in(region);
        if cluster.has_unchecked_nodes(region) {
            return None;
        }
        let used: Option<f64> = nodes.iter().map(|node| node.cores_used).sum();
        let cores: f64 = nodes.iter().map(|node| cores_of(node)).sum();
        Some((used?, (cores * 100.0).round() / 100.0))
    }

    /// Errs on the high side, because the survivor already applies the lost region's writes.
    fn estimate_cpu(&self, region: &str) -> CapacityEstimate {
        // An empty sum would be -0.
        let requests =
            |all: Vec<&TableLoad>| all.iter().fold(0.0, |sum, it| sum + it.requests_per_s);
        let moved = requests(self.load_moved_to(region));
        let all = requests(self.load_in(self.loss.region));
        let lost = self.loss.region;
        let added = if moved > 0.0 {
            self.cores_in(lost).map(|(used, _)| used * moved / all)
        } else if self.loss.after.cluster.has_unchecked_nodes(lost)
            && !self.loss.after.is_witness(lost)
        {
            None
        } else {
            Some(0.0)
        };
        let (Some((used, cores)), Some(added)) = (self.cores_in(region), added) else {
            return unknown_estimate(region, CapacityResource::Cpu, "CPU time of some nodes");
        };
        let needed = used + added;
        CapacityEstimate {
            region: region.to_owned(),
            resource: CapacityResource::Cpu,
            headroom: headroom(needed, cores),
            needed: Some(needed),
            available: Some(cores),
            summary: format!(
                "{region} would use an estimated {needed:.1} of its {cores} cores, with {moved:.0} requests/s more"
            ),
        }
    }

    /// A survivor retains the changes of the tables that it shares with the lost region until that returns.
    fn estimate_disk(&self, region: &str) -> CapacityEstimate {
        let cluster = self.loss.after.cluster;
        let nodes = cluster.nodes_in(region);
        // `None` is the minimum, so one node that has not reported its room makes the estimate unknown.
        let room = nodes.iter().map(|node| node.disk_room_bytes).min().flatten();
        let Some(room) = room.filter(|_| !cluster.has_unchecked_nodes(region)) else {
            return unknown_estimate(region, CapacityResource::Disk, "free disk space");
        };
        let mut bytes_per_s = 0.0;
        for load in cluster.nodes.iter().flat_map(|node| &node.load).filter(|it| it.is_write) {
            let Some(table) = cluster.tables.get(load.table.as_str()) else { continue };
            if table.global_in(region).is_some() && table.global_in(self.loss.region).is_some() {
                let bytes = load.item_bytes.unwrap_or(ITEM_BYTES_DEFAULT) + CHANGE_OVERHEAD_BYTES;
                bytes_per_s += load.requests_per_s * bytes as f64;
            }
        }
        let members = cluster.region(region).map_or(0, |it| it.nodes.len()).max(1);
        bytes_per_s *= REPLICAS_PER_PARTITION.min(members) as f64 / members as f64;
        let room = room as f64;
        let needed = bytes_per_s * DISK_TIGHT_S;
        let headroom = if room <= bytes_per_s * DISK_INSUFFICIENT_S {
            Headroom::Insufficient
        } else if room < needed {
            Headroom::Tight
        } else {
            Headroom::Sufficient
        };
        CapacityEstimate {
            region: region.to_owned(),
            resource: CapacityResource::Disk,
            headroom,
            needed: Some(needed),
            available: Some(room),
            summary: format!(
                "each node of {region} would retain an estimated {:.1} GB of changes a day, and the fullest has room for {:.1} GB",
                needed / 1e9,
                room / 1e9
            ),
        }
    }

    /// One estimate for each throughput limit that gets more load.
    fn estimate_throughput(&self, region: &str) -> Vec<CapacityEstimate> {
        let mut units: BTreeMap<(&str, bool), f64> = BTreeMap::new();
        for load in self.load_moved_to(region) {
            *units.entry((load.table.as_str(), load.is_write)).or_default() += units_per_s(load);
        }
        for load in self.load_in(region) {
            if let Some(total) = units.get_mut(&(load.table.as_str(), load.is_write)) {
                *total += units_per_s(load);
            }
        }
        let tables = self.loss.after.cluster.view(region).into_iter().flat_map(|it| &it.tables);
        let mut estimates = Vec::new();
        for limit in tables.flat_map(|table| &table.limits) {
            let Some(&needed) = units.get(&(limit.table.as_str(), limit.is_write)) else {
                continue;
            };
            let table = &limit.table;
            let available = limit.units_per_s as f64;
            let access = if limit.is_write { "write" } else { "read" };
            estimates.push(CapacityEstimate {
                region: region.to_owned(),
                resource: CapacityResource::Throughput,
                headroom: headroom(needed, available),
                needed: Some(needed),
                available: Some(available),
                summary: format!(
                    "{table} would need an estimated {needed:.0} {access} units per second in {region}, where its limit is {available:.0}"
                ),
            });
        }
        estimates
    }
}
