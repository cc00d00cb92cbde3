//! Triggers that are created and paused among the faults, and the property `triggers`: every change reaches the handler
//! or the failure destination, and the changes of an item first arrive in order. In origin mode, a region sends only
//! its own writes. A rebuilt region omits only what its predecessor has delivered. If a replica is cancelled, its
//! replacement may deliver the same changes again.

use crate::cluster::hosts::handlers::{TRIGGERS, Values, failure_destination};
use crate::cluster::operator::session::Session;
use crate::cluster::plan::{Plan, Site};
use crate::cluster::record::changes::Change;
use crate::cluster::record::event::Event;
use crate::cluster::workload::tables::{ITEMS, STRONG};
use crate::cluster::world::World;
use crate::violation::Violation;
use meridian_admin::backend::{AdminCall, TriggerCall};
use meridian_admin::types::{CreateTriggerRequest, TriggerOptions, UpdateTriggerRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Clone, Copy)]
struct Trigger {
    name: &'static str,
    table: &'static str,
    /// None in origin mode.
    region: Option<usize>,
}

fn triggers(plan: &Plan) -> Vec<Trigger> {
    if !plan.enables(Event::Triggers) {
        return Vec::new();
    }
    let [origin, regional, strong] = TRIGGERS;
    let is_kept = plan.has_table(STRONG) && !plan.may_leave_home(STRONG);
    let strong = plan.strong.filter(|_| is_kept).map(|it| {
        // The other regions lose their streams with their replicas.
        let region = it.replicas().next().filter(|_| !it.changes_mode).unwrap_or(plan.home);
        Trigger { name: strong, table: STRONG, region: Some(region) }
    });
    let of_items = [(origin, None), (regional, Some(plan.home))];
    of_items
        .into_iter()
        .map(|(name, region)| Trigger { name, table: ITEMS, region })
        .chain(strong)
        .collect()
}

/// Creates a trigger, or else pauses or resumes it. Returns whether that succeeded.
async fn configure(operator: &mut Session, trigger: Trigger, paused: bool) -> bool {
    let name = trigger.name.to_owned();
    let random = &mut operator.random;
    let options = TriggerOptions {
        destination: Some(name.clone()),
        paused: Some(paused),
        batch_size: random.pick(&[3, 100]),
        batch_window_s: random.pick(&[0, 0, 2]),
        report_batch_item_failures: Some(true),
        bisect: Some(random.chance(500)),
        max_retries: random.pick(&[-1, 0, 1]),
        on_failure: Some(failure_destination(&name)),
        ..TriggerOptions::default()
    };
    let call = if operator.world.global().is_some_and(|it| it.triggers().contains_key(&name)) {
        TriggerCall::Update(UpdateTriggerRequest { name, options })
    } else {
        let table = trigger.table.to_owned();
        let origin = trigger.region.is_none();
        TriggerCall::Create(CreateTriggerRequest {
            name,
            table,
            origin,
            from_trim_horizon: true,
            allow_missing_stream: true,
            options,
        })
    };
    let call = AdminCall::ChangeTrigger(Box::new(call));
    operator.call(|host| trigger.region.is_none_or(|it| it == host.site.region), call).await.is_ok()
}

pub async fn run(world: Arc<World>) {
    let mut operator = Session::new(&world, "triggers");
    for trigger in
        triggers(&world.plan).into_iter().cycle().take_while(|_| world.is_fault_phase.load(Relaxed))
    {
        let paused = operator.random.chance(200);
        configure(&mut operator, trigger, paused).await;
        operator.pause(0, 5_000).await;
    }
}

/// Repairs the handlers, and makes sure that every trigger exists and runs.
pub async fn finish(world: &Arc<World>) {
    world.handlers.is_faulty.store(false, Relaxed);
    let mut operator = Session::new(world, "triggers");
    for trigger in triggers(&world.plan) {
        while !configure(&mut operator, trigger, false).await {
            operator.wait("a trigger cannot be resumed").await;
        }
    }
}

pub fn check(world: &World) -> Result<(), Violation> {
    for trigger in triggers(&world.plan) {
        let regions =
            world.plan.regions().filter(|region| trigger.region.is_none_or(|it| it == *region));
        let sites = regions.filter_map(|region| Some(world.hosts_of(region).first()?.site));
        // The stream of a strong table begins again in a rebuilt region.
        for site in sites.filter(|site| trigger.table != STRONG || site.generation == 0) {
            let expected = expected_deliveries(world, trigger, site);
            let mut received = world.handlers.values(trigger.name, site);
            for key in BTreeSet::from_iter(expected.keys().chain(received.keys()).cloned()) {
                let expected = expected.get(&key).map_or(&[][..], Vec::as_slice);
                let received = received.remove(&key).unwrap_or_default();
                let mut rest = received.iter().peekable();
                let is_met =
                    |it: &ExpectedDelivery| rest.next_if_eq(&&it.value).is_some() || it.is_optional;
                if !expected.iter().all(is_met) || rest.next().is_some() {
                    let name = trigger.name;
                    let detail = format!(
                        "{key} went through {expected:?} in {site}, but trigger {name} delivered {received:?}"
                    );
                    return Err(Violation { property: "triggers", detail });
                }
            }
        }
    }
    Ok(())
}

#[derive(Debug)]
struct ExpectedDelivery {
    value: Option<u64>,
    is_optional: bool,
}

fn expected_deliveries(
    world: &World,
    trigger: Trigger,
    site: Site,
) -> BTreeMap<String, Vec<ExpectedDelivery>> {
    let table = world.table(world.plan.home, trigger.table);
    let changes = table.map(|it| world.changes.of(it.id)).unwrap_or_default();
    let earlier = (0..site.generation).map(|generation| Site { generation, ..site });
    let earlier = Vec::from_iter(earlier.map(|it| (it, world.handlers.values(trigger.name, it))));
    let received = world.handlers.values(trigger.name, site);
    // The change is optional if a predecessor region has delivered it or a later change, or if it was superseded in
    // another region.
    let is_obsolete = |change: &Change| {
        let mut others =
            changes.iter().filter(|it| it.key == change.key && it.version >= change.version);
        others.any(|other| {
            let is_delivered = |(site, values): &(Site, Values)| {
                *site == other.site
                    && values.get(&other.key).is_some_and(|all| all.contains(&other.value))
            };
            earlier.iter().any(is_delivered)
                || other.site == site && other.version > change.version && !other.is_local
        })
    };
    let is_own = |change: &Change| {
        changes
            .iter()
            .any(|it| it.is_local && it.version == change.version && it.site.region == site.region)
    };
    // A write that keeps the value is no change, so the value remains that of the region which set it.
    let keeps_foreign_value = |change: &Change| {
        let of_item = || changes.iter().filter(|it| it.key == change.key);
        of_item().find(|it| it.is_local && it.version == change.version).is_some_and(|write| {
            let up_to_write =
                of_item().rev().filter(|it| it.site == write.site && it.version <= write.version);
            up_to_write
                .take_while(|it| it.value == write.value)
                .last()
                .is_some_and(|it| !is_own(it))
        })
    };
    let mut values = BTreeMap::<_, Vec<_>>::new();
    let mut latest = BTreeMap::new();
    for change in changes.iter().filter(|it| it.site == site || trigger.table == STRONG) {
        let before = latest.insert(&change.key, change.value).flatten();
        let is_inherited = site.generation > 0 && !change.is_local;
        // The replica that follows a cancelled one starts empty.
        let before = before.filter(|_| !is_inherited || change.has_old_image);
        let is_delivered_by_either = || {
            let copies = changes.iter().filter(|it| {
                it.site == site && it.key == change.key && it.version == change.version
            });
            copies.count() > 1
                && received.get(&change.key).is_some_and(|it| it.contains(&change.value))
        };
        if before != change.value
            && (change.is_local || trigger.region.is_some() || is_inherited && is_own(change))
        {
            let is_optional = is_inherited
                && (is_obsolete(change)
                    || is_delivered_by_either()
                    || trigger.region.is_none() && keeps_foreign_value(change));
            values
                .entry(change.key.clone())
                .or_default()
                .push(ExpectedDelivery { value: change.value, is_optional });
        }
    }
    values
}
