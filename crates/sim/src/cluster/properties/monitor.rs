//! Samples the nodes' internal state throughout a run: leaders, splits, announced closed timestamps and
//! region statuses. It checks the property `one-leader`: no term of a group has two leaders.

use crate::cluster::plan::{REGIONS, Site};
use crate::cluster::properties::archive_cursors::ArchiveCursors;
use crate::cluster::properties::cursors::Cursors;
use crate::cluster::properties::{drains, partition_map, roles, rpo_limit, strong};
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use meridian_base::{GroupId, Hlc, NodeId};
use meridian_control::global::RegionStatus;
use meridian_control::region::{RegionState, Stage};
use meridian_node::Node;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(200);

/// A group, with the site to which it belongs unless it spans regions, and one of its terms.
type Term = (Option<Site>, GroupId, u64);

#[derive(Default)]
struct Monitor {
    leaders: BTreeMap<Term, NodeId>,
    snapshots: BTreeSet<(Term, NodeId)>,
    /// The global groups that have had a leader.
    global_groups: BTreeSet<GroupId>,
    /// The newest state of each site.
    states: BTreeMap<Site, Arc<RegionState>>,
}

pub async fn run(world: Arc<World>) {
    let mut monitor = Monitor::default();
    let mut majorities = strong::Majorities::default();
    let mut cursors = Cursors::default();
    let mut archive_cursors = ArchiveCursors::default();
    loop {
        rt::sleep(INTERVAL).await;
        for host in world.hosts() {
            let Some(node) = host.node() else { continue };
            monitor.sample_leaders(&world, host.site, &node);
            monitor.sample_splits(&world, host.site, node.context.control.region_state());
            sample_closed_timestamps(&world, &node);
            sample_lost_regions(&world, &node);
            roles::check(&world, &node);
            cursors.check(&world, host.site, &node);
        }
        rpo_limit::check(&world);
        majorities.check(&world);
        partition_map::check_seals(&world);
        archive_cursors.check(&world);
    }
}

impl Monitor {
    fn sample_splits(&mut self, world: &World, site: Site, state: Arc<RegionState>) {
        let newest_state = self.states.entry(site).or_insert_with(|| Arc::clone(&state));
        if state.applied() <= newest_state.applied() {
            return;
        }
        let before = std::mem::replace(newest_state, Arc::clone(&state));
        drains::check(world, site, &before, &state);
        for record in before.partitions().values() {
            let has_table = state.table_by_id(record.table).is_some();
            match (record.stage, state.partitions().get(&record.id).map(|now| now.stage)) {
                (Stage::Splitting, Some(Stage::Active)) => world.journal.count(Event::SplitAborted),
                (Stage::Active | Stage::Splitting, Some(Stage::Retired)) => {
                    world.journal.count(Event::SplitFinished);
                    if site.region == world.plan.home && before.is_strong(record.id) {
                        world.journal.count(Event::StrongSplitFinished);
                    }
                }
                (Stage::Retired, None) if has_table => world.journal.count(Event::ParentRemoved),
                _ => {}
            }
        }
        for record in state.partitions().values() {
            if let (Some(region), Some(parent)) = (state.region(), record.parent) {
                world.changes.record_parent(region, record.id, parent);
            }
        }
    }

    fn sample_leaders(&mut self, world: &World, site: Site, node: &Node) {
        let global = node.context.hosting.global().map(|group| group.id());
        for group in node.context.hosting.groups() {
            let Some(number) = group.leader_term() else { continue };
            if Some(group.id()) == global
                && self.global_groups.insert(group.id())
                && self.global_groups.len() > 1
            {
                world.journal.count(Event::GlobalGroupReplaced);
            }
            let is_shared = matches!(group.id(), GroupId::Partition(id) if id.is_cluster_wide());
            let term =
                ((!is_shared && Some(group.id()) != global).then_some(site), group.id(), number);
            match self.leaders.insert(term, node.context.id()) {
                None => world.journal.count(Event::Election),
                Some(other) if other == node.context.id() => {}
                Some(other) => {
                    let detail =
                        format!("nodes {other} and {} both lead {term:?}", node.context.id());
                    world.journal.violation("one-leader", detail);
                }
            }
            for receiver in group.status().receiving_snapshot {
                if self.snapshots.insert((term, receiver)) {
                    world.journal.count(Event::SnapshotSent);
                }
            }
        }
    }
}

/// Records the timestamps that a node has received, and those that it closes for sleeping partitions.
fn sample_closed_timestamps(world: &World, node: &Node) {
    for hosted in node.context.hosting.partitions() {
        for received in hosted.replica.marks().received.values() {
            world.changes.record_closed(received.region, received.partition, received.closed);
        }
    }
    let round = Arc::clone(&node.context.liveness_round.borrow());
    for sleeping in &round.partitions {
        world.journal.count(Event::SleepingTimestampClosed);
        let closed = Hlc::from_ms(round.closed_ms);
        world.changes.record_closed_asleep(&sleeping.spec, sleeping.position, closed);
    }
}

/// Sample every state instead of only the newest, because two global groups can commit decisions concurrently.
fn sample_lost_regions(world: &World, node: &Node) {
    let global = node.context.control.global_state();
    let lost = world.plan.all_regions().filter(|region| {
        global.regions().get(REGIONS[*region]).is_some_and(|it| it.status == RegionStatus::Lost)
    });
    world.ever_lost.lock().expect("the lock is not poisoned").extend(lost);
}
