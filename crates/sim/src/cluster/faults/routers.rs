//! Faults of one router.

use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::router::ROUTERS;
use crate::cluster::world::World;
use crate::random::Dice;
use meridian_runtime as rt;

/// Injects a fault, and returns when it has ended.
pub async fn inject(world: &World, fault: Event, dice: &mut Dice) {
    let (number, duration) = (dice.place(ROUTERS), dice.millis(200, 8_000));
    let routers = &world.routers;
    match fault {
        Event::RouterCutOff => {
            // Only the link to its current region makes it fail over.
            let current = routers.current(number);
            let region =
                if dice.chance(600) { current } else { dice.place(world.plan.regions().len()) };
            let name = REGIONS[region];
            world
                .journal
                .event(fault, format_args!("router {number} from {name} for {duration:?}"));
            routers.cut(number, region);
            rt::sleep(duration).await;
            routers.repair(number, region);
        }
        Event::RouterPaused => {
            world.journal.event(fault, format_args!("router {number} for {duration:?}"));
            routers.pause(number);
            rt::sleep(duration).await;
            routers.resume(number);
        }
        _ => {
            world.journal.event(fault, format_args!("router {number}"));
            routers.restart(number, &world.journal);
        }
    }
}
