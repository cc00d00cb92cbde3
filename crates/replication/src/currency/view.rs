//! Collects what a node knows about its region and the others without asking another node.

use super::rule::{Origin, View};
use crate::context::Replication;
use meridian_base::{GroupId, NodeId};
use meridian_control::global::{AutomaticLoss, GlobalState, RegionRecord, RegionStatus};
use meridian_raft::Group;
use meridian_replica::context::NodeContext;
use meridian_replica::currency::{ABSENCE, origins_of};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The origins of a region, each with the others that have every table which it shares with the region.
type Coverage = BTreeMap<String, BTreeSet<String>>;

/// Builds views, and caches the part whose cost grows with the number of tables.
#[derive(Default)]
pub(super) struct Viewer {
    cached: Option<(Arc<GlobalState>, Coverage)>,
}

impl Viewer {
    /// `is_confirmed` tells whether the global state can be trusted to be recent.
    pub(super) fn view(&mut self, replication: &Replication, is_confirmed: bool) -> View {
        let node = &replication.node;
        let global = node.control.global_state();
        let own = replication.regions.own_name();
        self.cached.take_if(|(known, _)| !Arc::ptr_eq(known, &global));
        let (_, coverage) =
            self.cached.get_or_insert_with(|| (Arc::clone(&global), coverage(&global, own)));
        let state = &replication.regions.currency;
        let since_start = |at: rt::Instant| at.saturating_duration_since(state.began);
        let activity = node.items.currency.activity().clone();
        let mut origins = BTreeMap::new();
        for (name, covered_by) in coverage.iter() {
            let Some(record) = global.regions().get(name) else { continue };
            let nodes = global.nodes_of(name).count();
            let absent =
                global.nodes_of(name).filter(|(id, _)| is_absent(replication, *id)).count();
            let origin = Origin {
                number: record.id.number,
                is_absent: absent == nodes,
                is_mostly_absent: 2 * absent >= nodes,
                is_reachable: global.nodes_of(name).any(|(id, _)| is_reachable(node, id)),
                is_lost: record.status == RegionStatus::Lost,
                is_excused: is_confirmed && is_excused(replication, &global, name, record),
                covered_by: covered_by.clone(),
                last_change: activity.received.get(&record.id.number).copied().map(since_start),
            };
            origins.insert(name.clone(), origin);
        }
        let record = global.regions().get(own);
        let peers = global.nodes_of(own).filter(|(id, _)| *id != node.id());
        let reachable_peers = peers.filter(|(id, _)| is_reachable(node, *id)).count();
        View {
            now: state.now(),
            name: own.to_owned(),
            number: record.map_or(u16::MAX, |it| it.id.number),
            has_majority: origins.is_empty()
                || hears_majority(replication, node.hosting.group(GroupId::Region)),
            reachable_peers,
            takes_traffic: record.is_some_and(|it| it.takes_traffic()),
            is_lost: record.is_some_and(|it| it.status == RegionStatus::Lost),
            last_request: activity.request.map(since_start),
            last_write: activity.own_write.map(since_start),
            origins,
        }
    }
}

fn coverage(global: &GlobalState, own: &str) -> Coverage {
    let mut coverage = Coverage::new();
    for (_, table, _) in global.tables_of(own) {
        let origins: Vec<&String> = origins_of(table, own).collect();
        for origin in &origins {
            match coverage.get_mut(*origin) {
                Some(covering) => covering.retain(|other| origins.contains(&other)),
                None => {
                    let others = origins.iter().filter(|other| *other != origin);
                    coverage.insert((*origin).clone(), others.copied().cloned().collect());
                }
            }
        }
    }
    coverage
}

fn is_absent(replication: &Replication, peer: NodeId) -> bool {
    let link = replication.node.peers.link(peer);
    let silent = link.silent.unwrap_or_else(|| replication.regions.currency.now());
    silent > ABSENCE || link.disconnected.is_some_and(|time| time > ABSENCE)
}

pub(super) fn is_reachable(node: &NodeContext, peer: NodeId) -> bool {
    let link = node.peers.link(peer);
    link.connected && link.silent.is_some_and(|silent| silent <= ABSENCE)
}

pub(super) fn hears_majority(replication: &Replication, group: Option<Group>) -> bool {
    let voters = group.map(|group| group.status().voters).unwrap_or_default();
    let is_heard = |id: &&NodeId| {
        **id == replication.node.id()
            || replication.node.peers.link(**id).silent.is_some() && !is_absent(replication, **id)
    };
    2 * voters.iter().filter(is_heard).count() > voters.len()
}

/// Whether a region is known to accept no writes.
fn is_excused(
    replication: &Replication,
    global: &GlobalState,
    name: &str,
    record: &RegionRecord,
) -> bool {
    match record.status {
        // A single region, which may be the isolated one, can have marked it Lost.
        RegionStatus::Lost => record.automatic_loss != Some(AutomaticLoss::OneRegion),
        RegionStatus::Evacuated => {
            !global.handover_sources(replication.regions.own_name()).contains(name)
        }
        RegionStatus::Active | RegionStatus::Draining { .. } | RegionStatus::Recovering => false,
    }
}
