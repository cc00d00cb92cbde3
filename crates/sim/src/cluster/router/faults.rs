//! Faults of one router.

use super::ROUTERS;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use crate::random::Dice;
use meridian_raft::rt;

/// Injects a fault, and returns when it has ended.
pub async fn inject(world: &World, fault: Event, dice: &mut Dice) {
    let (number, duration) = (dice.place(ROUTERS), dice.millis(200, 8_000));
    let router = || world.routers.get(number);
    match fault {
        Event::RouterCutOff => {
            // Only the link to its current region makes it fail over.
            let current = router().selector.current();
            let region = if dice.chance(600) { current } else { dice.place(REGIONS.len()) };
            let name = REGIONS[region];
            world
                .journal
                .event(fault, format_args!("router {number} from {name} for {duration:?}"));
            router().cuts[region] += 1;
            rt::sleep(duration).await;
            router().cuts[region] -= 1;
        }
        Event::RouterPaused => {
            world.journal.event(fault, format_args!("router {number} for {duration:?}"));
            router().pauses += 1;
            rt::sleep(duration).await;
            router().pauses -= 1;
        }
        _ => {
            world.journal.event(fault, format_args!("router {number}"));
            router().restart(&world.journal);
        }
    }
}
