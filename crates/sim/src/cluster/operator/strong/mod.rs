//! Makes the plan's placed tables strong, and converts them to regional tables and back while faults go on.
//!
//! The home region keeps them in a reversal, unless the plan draws the keeper. Their next conversion begins at the keeper.

mod expiry;
pub mod losses;

use crate::cluster::faults::targeted::TargetedFaults;
use crate::cluster::hosts::interruption::Interruption;
use crate::cluster::operator::requests::{enable_recovery, send_until_effective};
use crate::cluster::operator::session::Session;
use crate::cluster::plan::{REGIONS, Site};
use crate::cluster::properties::strong::is_strong;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::{self, LEDGER, STRONG};
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{ConvertRequest, RevertRequest};
use meridian_api::Backend;
use meridian_control::region::RegionState;
use meridian_wire::Operation;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::Mutex;

/// The points at which a coordinator leaves intents, with and without a decision.
const TRANSACTION_POINTS: [&str; 2] = ["transaction committed", "transaction prepared"];

/// The regions that serve the tables while they are strong.
fn replicas(world: &World) -> Vec<usize> {
    world.plan.strong.into_iter().flat_map(|plan| plan.replicas()).collect()
}

/// The regions that a conversion in `keeper` adds: the replicas, and the witness.
fn added_regions(world: &World, keeper: usize) -> (Vec<String>, Option<String>) {
    let name = |region: usize| REGIONS[region].to_owned();
    let replicas = replicas(world).into_iter().filter(|region| *region != keeper);
    (replicas.map(name).collect(), world.plan.strong.and_then(|plan| plan.witness).map(name))
}

/// Runs when the workloads have created their tables.
pub async fn set_up(world: &Arc<World>) {
    let Some(plan) = world.plan.strong else { return };
    let operator = &Session::new(world, "modes");
    let home = world.plan.home;
    let mut client = Client::new(world, Route::Region(home));
    let names = world.plan.placed_tables();
    for name in &names {
        world.changes.share(world.await_table(name).await, world.hosts_of(home)[0].site);
    }
    if plan.starts_regional {
        return;
    }
    let (replicas, witness) = added_regions(world, home);
    for name in &names {
        let body = tables::make_strong(name, &replicas, witness.as_deref());
        let has_begun = || world.table(home, name).is_some_and(|table| table.strong().is_some());
        send_until_effective(operator, &mut client, Operation::UpdateTable, body, has_begun).await;
    }
    for name in names {
        for region in plan.replicas() {
            while world.table(region, name).and_then(|table| is_strong(&table)) != Some(true) {
                operator.wait(format!("{name} is not strong in {}", REGIONS[region])).await;
            }
            if name == STRONG && region != home {
                enable_recovery(operator, region, name).await;
            }
        }
    }
    world.placement.is_strong.store(true, Relaxed);
}

pub async fn run(world: Arc<World>, modes: Arc<Modes>) {
    let mut operator = Session::new(&world, "modes");
    let mut actions = vec![Event::ModeChanged, Event::ExpiryDisabled];
    while let Some(action) = operator.next_action(&actions).await {
        let mut converter = modes.converter.lock().await;
        if action == Event::ExpiryDisabled {
            // It cannot be enabled again for an hour.
            actions.retain(|it| *it != action);
            expiry::disable(&mut operator, &converter.targeted).await;
            continue;
        }
        // While another action reduces the redundancy, any region but the home region may be lost.
        let keepers =
            if world.redundancy.try_lock().is_ok() { replicas(&world) } else { Vec::new() };
        converter.change_mode(&mut operator, &keepers).await;
    }
}

/// Lets one operator at a time change the mode of the placed tables.
pub struct Modes {
    converter: Mutex<Converter>,
}

impl Modes {
    pub fn new(world: &World, targeted: TargetedFaults) -> Modes {
        let wants_strong = world.placement.is_strong.load(Relaxed);
        Modes {
            converter: Mutex::new(Converter { targeted, wants_strong, newest: BTreeMap::new() }),
        }
    }

    /// The final checks need every table in the home region, and in the same mode. Converts the tables of a healthy
    /// cluster if that is not the case, and returns whether it did.
    pub async fn finish(&self, world: &Arc<World>) -> bool {
        let mut converter = self.converter.lock().await;
        let names = world.plan.placed_tables();
        let modes = Vec::from_iter(names.iter().map(|name| converter.mode(world, name)));
        let is_at_home = world.placement.keeper.load(Relaxed) == world.plan.home;
        if is_at_home && modes.windows(2).all(|pair| pair[0] == pair[1]) {
            return false;
        }
        converter.wants_strong = true;
        let mut operator = Session::new(world, "modes");
        while !converter.advance(&mut operator, &names).await {}
        true
    }
}

struct Converter {
    targeted: TargetedFaults,
    wants_strong: bool,
    /// The newest state that the operator has seen of each site. After restarts, the running nodes can be behind it.
    newest: BTreeMap<Site, Arc<RegionState>>,
}

impl Converter {
    /// Converts the tables to the other mode. A reversal may draw its keeper from `keepers`. A change that is in progress
    /// when the fault phase ends must complete by itself.
    async fn change_mode(&mut self, operator: &mut Session, keepers: &[usize]) {
        let world = Arc::clone(&operator.world);
        if !world.is_fault_phase.load(Relaxed) {
            return;
        }
        world.journal.count(Event::ModeChanged);
        self.wants_strong = !self.wants_strong;
        world.placement.is_strong.store(false, Relaxed);
        if !self.wants_strong && world.plan.enables(Event::KeeperDrawn) {
            let keeper = operator.random.pick(keepers).unwrap_or(world.plan.home);
            world.placement.keeper.store(keeper, Relaxed);
        }
        let mut names = world.plan.placed_tables();
        let is_separate = world.plan.enables(Event::SeparateConversions);
        let first = operator.random.index(names.len());
        names.rotate_left(first);
        for set in names.chunks(if is_separate { 1 } else { names.len() }) {
            self.abandon_transaction(operator).await;
            loop {
                if !world.is_fault_phase.load(Relaxed) {
                    return;
                }
                if self.advance(operator, set).await {
                    break;
                }
            }
        }
        let keeper = world.placement.keeper.load(Relaxed);
        let event = if self.wants_strong { Event::MadeStrong } else { Event::MadeRegional };
        world.journal.event(event, format_args!("{names:?} in {}", REGIONS[keeper]));
        if names.len() > 1 && !is_separate {
            world.journal.count(Event::ConvertedTogether);
        }
        if self.wants_strong {
            world.placement.keeper.store(world.plan.home, Relaxed);
            world.placement.is_strong.store(true, Relaxed);
        } else if keeper != world.plan.home {
            world.journal.count(Event::KeptAway);
        }
    }

    /// A transfer takes a fraction of a second, so a change of mode would rarely find one unresolved.
    async fn abandon_transaction(&self, operator: &mut Session) {
        if operator.world.plan.is_placed(LEDGER) && operator.random.chance(600) {
            let point = TRANSACTION_POINTS[usize::from(operator.random.chance(300))];
            self.targeted.hold_next(&operator.world, point, &mut operator.random).await;
        }
    }

    /// Whether the keeper has a table as a strong one; none during a change.
    fn mode(&mut self, world: &World, name: &str) -> Option<bool> {
        let keeper = world.placement.keeper.load(Relaxed);
        let site = world.hosts_of(keeper).first()?.site;
        let states = self.newest.remove(&site).into_iter().chain(world.region_state(keeper));
        let newest = states.max_by_key(|state| state.applied())?;
        is_strong(self.newest.entry(site).or_insert(newest).tables().get(name)?)
    }

    /// Returns true if the tables have the wanted mode. Otherwise requests it unless one is changing, and waits briefly.
    async fn advance(&mut self, operator: &mut Session, names: &[&'static str]) -> bool {
        let mut pending = Vec::new();
        let mut is_changing = false;
        for name in names {
            match self.mode(&operator.world, name) {
                Some(mode) if mode == self.wants_strong => {}
                Some(_) => pending.push(*name),
                None => is_changing = true,
            }
        }
        match pending[..] {
            _ if is_changing => {}
            [] => return true,
            [name] => request(operator, name, self.wants_strong).await,
            _ => request_together(operator, &pending, self.wants_strong).await,
        }
        operator.wait(format!("the mode of {names:?} is changing")).await;
        false
    }
}

async fn request_together(operator: &mut Session, names: &[&str], makes_strong: bool) {
    let keeper = operator.world.placement.keeper.load(Relaxed);
    let tables = names.iter().map(|name| (*name).to_owned()).collect();
    let call = if makes_strong {
        let (replicas, witness) = added_regions(&operator.world, keeper);
        AdminCall::ConvertTables(Box::new(ConvertRequest {
            tables,
            replicas,
            witness,
            check_only: false,
        }))
    } else {
        AdminCall::RevertTables(RevertRequest { tables, check_only: false })
    };
    // The caller tries again.
    let _ = operator.call(|host| host.site.region == keeper, call).await;
}

async fn request(operator: &mut Session, name: &'static str, makes_strong: bool) {
    let world = Arc::clone(&operator.world);
    let keeper = world.placement.keeper.load(Relaxed);
    let Some(host) = operator.random.pick(&world.hosts_of(keeper)) else { return };
    let (replicas, witness) = added_regions(&world, keeper);
    let operation_name = if makes_strong { "conversion" } else { "reversal" };
    let interruption = Interruption::draw(&world, &mut operator.random, operation_name);
    let response = host.call(|node| {
        interruption.run(Box::pin(async move {
            match makes_strong {
                true => node.make_strong(name, replicas, witness).await.map(drop),
                false => node.make_regional(name).await.map(drop),
            }
        }))
    });
    if let Some(response) = response {
        let result = response.await.ok().flatten();
        world
            .journal
            .note(format_args!("the {operation_name} of {name} on node {}: {result:?}", host.id));
    }
}
