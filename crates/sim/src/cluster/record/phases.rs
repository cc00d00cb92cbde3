//! The current phases of the cluster's operations. The coverage report pairs them with the faults that begin in them.

use crate::cluster::world::World;
use meridian_control::NodeState;
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_control::region::RegionState;
use meridian_control::table::{IndexStatus, ReplicaStatus, TableStatus};
use std::collections::BTreeSet;

pub fn current(world: &World) -> BTreeSet<String> {
    let mut phases = BTreeSet::new();
    world.global().inspect(|global| of_cluster(global, &mut phases));
    for state in world.plan.regions().filter_map(|region| world.region_state(region)) {
        of_region(&state, &mut phases);
    }
    phases
}

fn of_cluster(global: &GlobalState, phases: &mut BTreeSet<String>) {
    let running = global.operations().iter().filter(|it| it.is_running());
    phases.extend(running.map(|it| format!("operation {:?}", it.work.kind())));
    for region in global.regions().values() {
        match &region.status {
            RegionStatus::Active => {}
            RegionStatus::Draining { .. } => _ = phases.insert("region Draining".to_owned()),
            status => _ = phases.insert(format!("region {status:?}")),
        }
    }
    let nodes = global.nodes().values().map(|node| node.state);
    let changing = nodes.filter(|state| *state != NodeState::Active && !state.is_removed());
    phases.extend(changing.map(|state| format!("node {state:?}")));
    let replicas = global.tables().values().flat_map(|table| table.replicas.values());
    let changing = replicas.filter(|replica| replica.status != ReplicaStatus::Active);
    phases.extend(changing.map(|replica| format!("table replica {:?}", replica.status)));
}

fn of_region(state: &RegionState, phases: &mut BTreeSet<String>) {
    for table in state.tables().values() {
        if table.status != TableStatus::Active {
            phases.insert(format!("table {:?}", table.status));
        }
        let changing = table.indexes.iter().filter(|index| index.status != IndexStatus::Active);
        phases.extend(changing.map(|index| format!("index {:?}", index.status)));
    }
    let tables = || state.tables().values();
    let partitions = || state.partitions().values();
    let splitting = partitions().filter(|record| !record.stage.is_active());
    phases.extend(splitting.map(|record| format!("partition {:?}", record.stage)));
    let others = [
        ("partition moving", partitions().any(|record| !record.replicas.learners.is_empty())),
        (
            "mode changing",
            tables().flat_map(|it| &it.global).any(|it| it.is_changing_consistency()),
        ),
        ("restore", tables().any(|table| table.is_being_restored())),
        ("restore job", state.restore_jobs().any(|job| job.is_running())),
        ("backup", state.backups().any(|backup| !backup.is_available())),
        ("export", state.jobs().exports.values().any(|export| export.ended.is_none())),
        ("import", state.jobs().imports.values().any(|import| import.ended.is_none())),
        ("bulk put", state.unfinished_bulk_puts().next().is_some()),
    ];
    phases.extend(
        others.into_iter().filter(|(_, is_in_phase)| *is_in_phase).map(|(name, _)| name.to_owned()),
    );
}
