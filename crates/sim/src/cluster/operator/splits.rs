//! Splits partitions of any table or index, in any region. Each request is sent once. Whatever its outcome, the split
//! must end.

use crate::cluster::faults::inject_at_host;
use crate::cluster::hosts::host::Host;
use crate::cluster::operator::session::Session;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use meridian_base::NodeId;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub async fn run(world: Arc<World>) {
    let mut operator = Session::new(&world, "splits");
    while operator.next_action(&[Event::PartitionSplit]).await.is_some() {
        let is_focused = operator.random.chance(700);
        let hosts = if is_focused { world.hosts_of(world.plan.home) } else { world.hosts() };
        let Some(host) = operator.random.pick(&hosts) else { continue };
        let Some(state) = world.region_state(host.site.region) else { continue };
        let focus = state.tables().get(world.plan.split_table).filter(|_| is_focused);
        let active = state.partitions().values().filter(|record| {
            record.stage.is_active() && focus.is_none_or(|table| table.id == record.table)
        });
        let active: Vec<_> =
            active.map(|record| (record.id, record.replicas.voters.clone())).collect();
        let Some((id, voters)) = operator.random.pick(&active) else { continue };
        if operator.random.chance(250) {
            // The parent is then sealed with changes that its consumers have not received.
            crash_one_of(&mut operator, &voters).await;
            rt::sleep(operator.random.millis(100, 400)).await;
        }
        let Some(response) = host.call(|node| async move { node.splits.split_partition(id).await })
        else {
            continue;
        };
        let description = format!("partition {id} of {}, on node {}", host.site, host.id);
        world.journal.event(Event::PartitionSplit, &description);
        world.journal.set_waiting("splits", Some(description));
        if operator.random.chance(400) {
            crash_one_of(&mut operator, &voters).await;
        }
        let result = response.await.map_err(|_| "the process ended".to_owned());
        let result = result.and_then(|split| split.map_err(|error| error.to_string()));
        world.journal.note(format_args!("the split of partition {id} returns {result:?}"));
        if result.is_ok()
            && world.plan.enables(Event::RegionPowerLoss)
            && operator.random.chance(250)
        {
            cut_power_to_region(&mut operator, &host).await;
        }
    }
}

/// The children then have logs, but no engine may have flushed what they inherited.
async fn cut_power_to_region(operator: &mut Session, host: &Arc<Host>) {
    let world = Arc::clone(&operator.world);
    operator.pause(0, 300).await;
    if world.is_fault_phase.load(Relaxed)
        && let Ok(_fault_guard) = world.fault_lock.try_read()
    {
        inject_at_host(&world, Event::RegionPowerLoss, host, &mut operator.random).await;
    }
}

/// A split takes milliseconds, so a random fault would rarely interrupt it.
async fn crash_one_of(operator: &mut Session, voters: &[NodeId]) {
    let world = Arc::clone(&operator.world);
    rt::sleep(operator.random.millis(0, 20 + 10 * world.plan.sync_ms_max)).await;
    let hosts = world.hosts_where(|host| voters.contains(&host.id));
    let Some(host) = operator.random.pick(&hosts) else { return };
    if world.is_fault_phase.load(Relaxed) && world.fault_lock.try_read().is_ok() {
        let is_power_loss = operator.random.chance(500);
        let fault = if is_power_loss { Event::PowerLoss } else { Event::Kill };
        world.journal.event(fault, format_args!("node {}, during a split", host.id));
        host.crash(is_power_loss);
    }
}
