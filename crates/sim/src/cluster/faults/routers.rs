//! Faults of one router.

use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::router::{Disturbance, Effect, ROUTERS};
use crate::cluster::world::World;
use crate::random::Dice;
use std::sync::Arc;

/// Injects a fault, and returns when it has ended.
pub async fn inject(world: &Arc<World>, fault: Event, dice: &mut Dice) {
    let (number, duration) = (dice.place(ROUTERS), dice.millis(200, 8_000));
    let routers = &world.routers;
    match fault {
        Event::RouterCutOff => {
            // Only the link to its current region makes it fail over.
            let current = routers.current(number);
            let region =
                if dice.chance(600) { current } else { dice.place(world.plan.regions().len()) };
            let node = dice.pick(&world.hosts_of(region)).filter(|_| dice.chance(200));
            let effect = match dice.below(6) {
                0 => Effect::ResponsesCut,
                1 => Effect::Resets,
                2 => Effect::Delay { ms: dice.between(20, 1_500) },
                _ => Effect::Cut,
            };
            let disturbance = Disturbance { region, node: node.map(|host| host.id), effect };
            let whom =
                disturbance.node.map_or(REGIONS[region].to_owned(), |id| format!("node {id}"));
            let what = format!("router {number} from {whom} for {duration:?}, {effect:?}");
            world.journal.event(fault, what);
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
