//! Faults of one router.

use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::router::{Disturbance, Effect, ROUTERS};
use crate::cluster::world::World;
use crate::random::Random;
use std::sync::Arc;

/// Injects a fault, and returns when it has ended.
pub async fn inject(world: &Arc<World>, fault: Event, random: &mut Random) {
    let number = random.index(ROUTERS);
    let duration = random.millis(200, 8_000);
    let routers = &world.routers;
    match fault {
        Event::RouterCutOff => {
            // A router fails over only if the link to its current region is disturbed.
            let current = routers.current(number);
            let region =
                if random.chance(600) { current } else { random.index(world.plan.regions().len()) };
            let node = random.pick(&world.hosts_of(region)).filter(|_| random.chance(200));
            let effect = match random.below(6) {
                0 => Effect::ResponsesCut,
                1 => Effect::Resets,
                2 => Effect::Delay { ms: random.between(20, 1_500) },
                _ => Effect::Cut,
            };
            let disturbance = Disturbance { region, node: node.map(|host| host.id), effect };
            let target =
                disturbance.node.map_or(REGIONS[region].to_owned(), |id| format!("node {id}"));
            let description = format!("router {number} from {target} for {duration:?}, {effect:?}");
            world.journal.event(fault, description);
            routers.disturb(number, disturbance, duration).await;
        }
        Event::RouterPaused => {
            world.journal.event(fault, format_args!("router {number} for {duration:?}"));
            routers.pause(number, duration).await;
        }
        _ => {
            world.journal.event(fault, format_args!("router {number}"));
            routers.restart(world, number, fault != Event::RouterStateLost);
        }
    }
}
