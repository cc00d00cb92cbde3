//! Returns regions to service.

use crate::cluster::operator::session::{Failure, Session};
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use meridian_admin::backend::AdminCall;
use meridian_control::global::RegionStatus;
use std::sync::Arc;

/// Brings back every region that is not Active, or that the router has abandoned. They take turns, because a failback
/// needs another region that takes traffic.
pub async fn fail_back_all(operator: &mut Session) {
    let world = Arc::clone(&operator.world);
    let mut is_done = false;
    while !std::mem::replace(&mut is_done, true) {
        for region in world.plan.all_regions() {
            let result = match world.status(region) {
                Some(RegionStatus::Active) if !world.routers.has_abandoned(region) => continue,
                Some(RegionStatus::Draining { .. }) => abort(operator, region).await,
                _ => operator.fail_back(region).await.map(drop),
            };
            is_done = false;
            if let Err(reason) = result {
                operator.wait(reason).await;
            }
        }
    }
}

pub async fn abort(operator: &mut Session, region: usize) -> Result<(), Failure> {
    let call = AdminCall::RegionEvacuate {
        region: REGIONS[region].to_owned(),
        target: None,
        abort: true,
        keep_regional: false,
        force: false,
    };
    operator.call(|_| true, call).await?;
    operator.world.journal.count(Event::EvacuationAborted);
    Ok(())
}

/// Fails back the other regions that the policy `auto` has marked Lost, because they block the rebuild.
pub async fn fail_back_others(operator: &mut Session, region: usize) {
    for other in operator.world.plan.all_regions().filter(|other| *other != region) {
        let status = operator.world.status(other);
        if matches!(status, Some(RegionStatus::Lost | RegionStatus::Recovering)) {
            // The caller tries again.
            let _ = operator.fail_back(other).await;
        }
    }
}
