//! `region fail --without-majority` in a cluster of two regions, as in `docs/operations/lost-region.md`.
//!
//! A new global group begins with one voter, so the callers hold `World::redundancy`.

use crate::cluster::faults::Partition;
use crate::cluster::hosts::host::Host;
use crate::cluster::operator::session::Session;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use meridian_admin::backend::AdminError;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Marks an unreachable region Lost. An attempt can leave the new group unfinished, so it is repeated. Returns false if
/// the command is refused because the other region takes no traffic.
pub async fn fail_without_majority(operator: &mut Session, region: usize) -> bool {
    let survivor = 1 - region;
    while let Err(reason) = operator.mark_lost(region, true).await {
        let is_out_of_service = |host: &Arc<Host>| {
            host.node().is_some_and(|node| {
                let global = node.context.control.global_state();
                let survivor_record = global.regions().get(REGIONS[survivor]);
                !global.is_predecessor()
                    && survivor_record.is_some_and(|record| !record.takes_traffic())
            })
        };
        if matches!(reason.error, Some(AdminError::Refused(_)))
            && operator.world.hosts_of(survivor).iter().all(is_out_of_service)
        {
            return false;
        }
        operator.wait(reason).await;
    }
    true
}

/// Makes the mistake of running the command in both regions, waits until it is reported, and keeps either region's group.
pub async fn fail_both(operator: &mut Session) {
    let world = Arc::clone(&operator.world);
    let reports = || world.journal.counts().remove(&Event::RivalGroupReported);
    let fault_guard = world.fault_lock.read().await;
    let earlier_reports = reports();
    // The region with the majority creates a group only if it lacks a voter.
    let Some(down) = operator.random.pick(&majority_voters(&world)) else { return };
    world.journal.event(Event::BothRegionsFailed, format_args!("node {} is down", down.id));
    let partition = Partition::new(&world, |from, to| from.site != to.site);
    down.prevent_restart();
    down.crash(true);
    operator.pause(1_000, 4_000).await;
    let mut other = Session::new(&world, "rival");
    tokio::join!(biased; fail_without_majority(operator, 0), fail_without_majority(&mut other, 1));
    operator.pause(0, 3_000).await;
    world.journal.note("the regions are connected again");
    down.allow_restart();
    drop((other, partition, fault_guard));

    let loser = operator.random.index(2);
    loop {
        let nodes = world.hosts().into_iter().map(|host| host.node());
        let groups: Option<BTreeSet<_>> =
            nodes.map(|node| Some(node?.context.identity_file.global_group().id())).collect();
        if groups.as_ref().is_some_and(|groups| groups.len() == 1) {
            return;
        }
        if reports() > earlier_reports {
            // Even a successful command changes nothing if the other region's global group did not respond.
            let _ = operator.mark_lost(loser, true).await;
        }
        operator.wait(format!("the nodes are in the global groups {groups:?}")).await;
    }
}

/// The voters of the global group in the region that has most of them.
fn majority_voters(world: &World) -> Vec<Arc<Host>> {
    let group = world.hosts().iter().find_map(|host| host.node()?.context.hosting.global());
    let voters = group.map(|group| group.status().voters).unwrap_or_default();
    let of =
        |region| world.hosts_where(|host| host.site.region == region && voters.contains(&host.id));
    world
        .plan
        .regions()
        .map(of)
        .max_by_key(Vec::len)
        .filter(|hosts| hosts.len() > 1)
        .unwrap_or_default()
}
