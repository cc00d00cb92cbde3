//! Sets up [`STRONG`], and converts it to a regional table and back while faults go on. The home region always keeps it.

use crate::cluster::hosts::interruption::Interruption;
use crate::cluster::operator::requests::{create_table, enable_recovery, ensure};
use crate::cluster::operator::session::Session;
use crate::cluster::plan::{REGIONS, StrongPlan};
use crate::cluster::properties::strong::is_strong;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::{self, STRONG};
use crate::cluster::world::World;
use meridian_api::Backend;
use meridian_wire::Operation;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The regions that a conversion adds: the replicas, and the witness.
fn added(world: &World, plan: StrongPlan) -> (Vec<String>, Option<String>) {
    let name = |region: usize| REGIONS[region].to_owned();
    let replicas = plan.replicas().filter(|region| *region != world.plan.home);
    (replicas.map(name).collect(), plan.witness.map(name))
}

pub async fn set_up(world: Arc<World>) {
    let (operator, world, home) = (&Session::new(&world, STRONG), &world, world.plan.home);
    let plan = world.plan.strong.expect("a plan with the table describes it");
    let mut client = Client::new(world, Route::Region(home));
    let table = |region| world.table(region, STRONG);
    create_table(operator, tables::create(STRONG)).await;
    enable_recovery(operator, home, STRONG).await;
    world.changes.share(world.await_table(STRONG).await, world.hosts_of(home)[0].site);
    if plan.starts_regional {
        return;
    }
    let (replicas, witness) = added(world, plan);
    let convert = (Operation::UpdateTable, tables::make_strong(&replicas, witness.as_deref()));
    let has_begun = || table(home).is_some_and(|table| table.strong().is_some());
    ensure(operator, &mut client, convert, has_begun).await;
    for region in plan.replicas() {
        while table(region).and_then(|table| is_strong(&table)) != Some(true) {
            operator.wait(format!("{STRONG} is not strong in {}", REGIONS[region])).await;
        }
        if region != home {
            enable_recovery(operator, region, STRONG).await;
        }
    }
    world.is_strong.store(true, Relaxed);
}

/// It calls the backend, because the API converts only empty tables. A change that is in progress when the
/// turbulence ends must complete by itself.
pub async fn run(world: Arc<World>, plan: StrongPlan) {
    let (mut operator, home) = (Session::new(&world, "modes"), world.plan.home);
    let (mut is_wanted, mut newest) = (!plan.starts_regional, None);
    while operator.next_action(&[Event::ModeChanged]).await.is_some() {
        world.journal.count(Event::ModeChanged);
        is_wanted = !is_wanted;
        loop {
            if !world.is_turbulent.load(Relaxed) {
                return;
            }
            world.is_strong.store(false, Relaxed);
            // After restarts, the running nodes can be behind what the operator has seen.
            let states = newest.into_iter().chain(world.region_state(home));
            newest = states.max_by_key(|state| state.applied());
            match newest.as_ref().and_then(|state| is_strong(state.tables().get(STRONG)?)) {
                Some(mode) if mode == is_wanted => break,
                Some(_) => request(&mut operator, plan, is_wanted).await,
                None => {}
            }
            operator.wait(format!("the mode of {STRONG} is changing")).await;
        }
        world.is_strong.store(is_wanted, Relaxed);
        let event = if is_wanted { Event::MadeStrong } else { Event::MadeRegional };
        world.journal.event(event, STRONG);
    }
}

async fn request(operator: &mut Session, plan: StrongPlan, makes_strong: bool) {
    let world = Arc::clone(&operator.world);
    let Some(host) = operator.dice.pick(&world.hosts_of(world.plan.home)) else { return };
    let (replicas, witness) = added(&world, plan);
    let what = if makes_strong { "conversion" } else { "reversal" };
    let interruption = Interruption::draw(&world, &mut operator.dice, what);
    let response = host.call(|node| {
        interruption.run(Box::pin(async move {
            match makes_strong {
                true => node.make_strong(STRONG, replicas, witness).await.map(drop),
                false => node.make_regional(STRONG).await.map(drop),
            }
        }))
    });
    if let Some(response) = response {
        let result = response.await.ok().flatten();
        world.journal.note(format_args!("the {what} of {STRONG} on node {}: {result:?}", host.id));
    }
}
