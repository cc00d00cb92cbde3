//! Finalizes the upgrade of a cluster that was bootstrapped at an earlier feature level, with the property
//! `feature-level`: the level rises only on that command.

use crate::cluster::operator::session::Session;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_control::feature_level::FeatureLevel;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Repeats the command until it succeeds or the fault phase ends.
pub async fn run(world: Arc<World>) {
    if !world.plan.enables(Event::UpgradeFinalized) {
        return;
    }
    let mut operator = Session::new(&world, "upgrade");
    operator.pause(0, 15_000).await;
    check_not_finalized(&world);
    while world.is_fault_phase.load(Relaxed) {
        match operator.call(|_| true, AdminCall::FinalizeUpgrade).await {
            Ok(_) => return world.journal.count(Event::UpgradeFinalized),
            Err(reason) => operator.wait(reason).await,
        }
    }
}

/// Completes a finalization that faults have prevented, or that a new global group has forgotten.
pub async fn finish(world: &Arc<World>) {
    if !world.plan.enables(Event::UpgradeFinalized) {
        return check_not_finalized(world);
    }
    let mut operator = Session::new(world, "upgrade");
    while world.feature_level() < FeatureLevel::LATEST {
        operator.retry_until_ok(|_| true, AdminCall::FinalizeUpgrade).await;
        operator.wait("a node lacks the new feature level").await;
    }
}

fn check_not_finalized(world: &World) {
    for node in world.hosts().iter().filter_map(|host| host.node()) {
        let level = node
            .context
            .identity_file
            .feature_level()
            .max(node.context.control.global_state().feature_level());
        if level > world.plan.feature_level {
            let detail =
                format!("node {} has level {level} without a finalization", node.context.id());
            world.journal.violation("feature-level", detail);
        }
    }
}
