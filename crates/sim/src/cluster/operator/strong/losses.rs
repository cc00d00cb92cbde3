//! Destroys and rebuilds a region at a drawn step of a conversion, a split or a reversal. Some steps last only
//! milliseconds, so a loss at a random time would rarely hit them.

use super::{Modes, replicas};
use crate::cluster::operator::rebuild::{await_all_active, may_destroy, replace_region};
use crate::cluster::operator::session::Session;
use crate::cluster::record::event::Event;
use crate::cluster::record::strong_steps::{self, CONVERSION, REVERSAL, SPLIT};
use crate::cluster::world::World;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long the operator waits for the step. Other faults may keep the procedure from reaching it.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub async fn destroy_at_step(operator: &mut Session, modes: &Modes) {
    let world = Arc::clone(&operator.world);
    let region = world.plan.random_other_region(&mut operator.random);
    operator.pause(1_000, 8_000).await;
    let _redundancy_guard = world.redundancy.lock().await;
    let mut converter = modes.converter.lock().await;
    await_all_active(operator).await;
    if !may_destroy(&world, region) || !world.is_fault_phase.load(Relaxed) {
        return;
    }
    let changes_mode = world.plan.strong.is_some_and(|plan| plan.changes_mode);
    let procedure = match converter.wants_strong {
        false => CONVERSION,
        true if changes_mode => REVERSAL,
        true => SPLIT,
    };
    // A later step will do if the drawn one passes unseen.
    let steps = &procedure[operator.random.index(procedure.len())..];
    let mut other = Session::new(&world, "steps");
    let start = async move {
        if procedure == SPLIT {
            drop(converter);
            return split(&mut other).await;
        }
        let mut keepers = replicas(&other.world);
        keepers.retain(|keeper| *keeper != region);
        converter.change_mode(&mut other, &keepers).await;
    };
    let destroy = async {
        if await_step(&world, steps).await {
            world.journal.count(Event::RegionDestroyedAtStep);
            replace_region(operator, region).await;
        }
    };
    tokio::join!(biased; Box::pin(start), Box::pin(destroy));
}

async fn await_step(world: &World, steps: &[Event]) -> bool {
    let deadline = rt::now() + STEP_TIMEOUT;
    while rt::now() < deadline {
        if strong_steps::current(world).iter().any(|step| steps.contains(step)) {
            return true;
        }
        rt::sleep(POLL_INTERVAL).await;
    }
    false
}

/// Requests the split of a strong partition once.
async fn split(operator: &mut Session) {
    let world = Arc::clone(&operator.world);
    let Some(state) = world.region_state(world.plan.home) else { return };
    let records = state.partitions().values();
    let active = records.filter(|it| it.stage.is_active() && state.is_strong(it.id));
    let Some(id) = operator.random.pick(&Vec::from_iter(active.map(|it| it.id))) else { return };
    let Some(host) = operator.random.pick(&world.hosts_of(world.plan.home)) else { return };
    let Some(response) = host.call(|node| async move { node.splits.split_partition(id).await })
    else {
        return;
    };
    world.journal.set_waiting("steps", Some(format!("the split of partition {id}")));
    let result = response.await.ok().map(|split| split.map_err(|error| error.to_string()));
    world.journal.note(format_args!("the split of partition {id} returns {result:?}"));
}
