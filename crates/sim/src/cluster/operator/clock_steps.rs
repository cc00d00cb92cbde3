//! The property `clock-steps`: after all clocks were set back, an evacuation loses no update, and a restore has every
//! write that preceded its time or is refused.
//!
//! Other properties are stated in true time, so this is a stage of its own after their checks.

use crate::cluster::faults::inject_at_host;
use crate::cluster::operator::failback::fail_back_all;
use crate::cluster::operator::requests::{create_table, enable_recovery, send_until_effective};
use crate::cluster::operator::session::Session;
use crate::cluster::plan::{CLOCK_OFFSET_MS_MAX, REGIONS};
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::counters::{count_of, increment, unplanned_failovers};
use crate::cluster::workload::tables;
use crate::cluster::world::World;
use meridian_admin::backend::{AdminCall, ArchivedSource, RestoreKind};
use meridian_base::Clock;
use meridian_control::table::ReplicaStatus;
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::sync::Arc;

const PROPERTY: &str = "clock-steps";
const STEPPED: &str = "stepped";
const RESTORED: &str = "stepped-restored";
const HOME_KEY: &str = "home";
const AWAY_KEY: &str = "away";
const STEP_MS_MIN: u64 = 6_000;
const STEP_MS_MAX: u64 = 30_000;
/// One of these faults is injected into a host while the stored versions are ahead of the clocks.
const FAULTS: [Event; 5] = [
    Event::Kill,
    Event::PowerLoss,
    Event::GracefulRestart,
    Event::Pause,
    Event::LeadershipTransfer,
];

pub async fn run(world: &Arc<World>) {
    if !world.plan.enables(Event::AllClocksStep) {
        return;
    }
    let mut operator = Session::new(world, "clock steps");
    let home = world.plan.home;
    let away = world.plan.regions().find(|region| *region != home);
    prepare_table(&operator, away).await;

    // The clocks either run fast and are corrected, or fall behind and are corrected afterwards.
    let step_ms = operator.random.between(STEP_MS_MIN, STEP_MS_MAX).cast_signed();
    let ahead_ms = if operator.random.chance(500) { step_ms } else { 0 };
    set_clocks(&mut operator, ahead_ms).await;
    add_one(&operator, home, HOME_KEY).await;
    if let Some(away) = away {
        add_one(&operator, away, AWAY_KEY).await;
    }
    world.journal.count(Event::AllClocksSetBack);
    set_clocks(&mut operator, ahead_ms - step_ms).await;

    let evacuation = async {
        if let Some(away) = away {
            check_evacuation(world, away).await;
        }
    };
    tokio::join!(biased; Box::pin(evacuation), Box::pin(check_restore(world)), Box::pin(inject_fault(world)));
    set_clocks(&mut operator, 0).await;
    fail_back_all(&mut operator).await;
}

async fn prepare_table(operator: &Session, away: Option<usize>) {
    let world = &operator.world;
    let home = world.plan.home;
    create_table(operator, tables::create(STEPPED)).await;
    enable_recovery(operator, home, STEPPED).await;
    let Some(away) = away else { return };
    let mut client = Client::new(world, Route::Region(home));
    let body = tables::change_replica(STEPPED, REGIONS[away], true);
    send_until_effective(operator, &mut client, Operation::UpdateTable, body, || {
        world.table(away, STEPPED).is_some()
    })
    .await;
    let is_active = |region: usize| {
        let table = world.table(region, STEPPED);
        table.is_some_and(|it| it.replica_status(REGIONS[away]) == Some(ReplicaStatus::Active))
    };
    while !is_active(home) || !is_active(away) {
        operator.wait("the replica is not Active").await;
    }
}

/// Sets all clocks to this offset from the true time, and lets the nodes follow.
async fn set_clocks(operator: &mut Session, offset_ms: i64) {
    operator.world.journal.note(format_args!("all clocks are off by {offset_ms} ms"));
    for host in operator.world.hosts() {
        host.clock.set_offset_ms(offset_ms + operator.random.around_zero(CLOCK_OFFSET_MS_MAX));
    }
    operator.pause(1_500, 3_000).await;
}

async fn inject_fault(world: &Arc<World>) {
    let mut operator = Session::new(world, "clock steps: fault");
    operator.pause(0, 10_000).await;
    let host = operator.random.pick(&world.hosts());
    let fault = operator.random.pick(&FAULTS);
    if let Some((host, fault)) = host.zip(fault) {
        inject_at_host(world, fault, &host, &mut operator.random).await;
    }
}

async fn retry_until_ok(
    operator: &Session,
    region: usize,
    operation: Operation,
    body: &Value,
) -> Value {
    let mut client = Client::new(&operator.world, Route::Region(region));
    loop {
        match client.attempt(operation, body).await {
            Ok(response) => return response,
            Err(failure) => operator.wait(format!("{body}: {failure:?}")).await,
        }
    }
}

/// Increments a counter at least once, and returns its value.
async fn add_one(operator: &Session, region: usize, key: &str) -> u64 {
    let mut body = increment(&operator.world, STEPPED, key);
    body["ReturnValues"] = json!("ALL_NEW");
    count_of(&retry_until_ok(operator, region, Operation::UpdateItem, &body).await["Attributes"])
}

async fn check_evacuation(world: &Arc<World>, away: usize) {
    let mut operator = Session::new(world, "clock steps: evacuation");
    let home = world.plan.home;
    let failovers = unplanned_failovers(world);
    let before = add_one(&operator, away, AWAY_KEY).await;
    let evacuate = AdminCall::RegionEvacuate {
        region: REGIONS[away].to_owned(),
        target: Some(REGIONS[home].to_owned()),
        abort: false,
        keep_regional: true,
        force: true,
    };
    while let Err(reason) = operator.call(|host| host.site.region != away, evacuate.clone()).await {
        if unplanned_failovers(world) != failovers {
            return;
        }
        operator.wait(reason).await;
    }
    let after = add_one(&operator, home, AWAY_KEY).await;
    if after <= before && unplanned_failovers(world) == failovers {
        let detail =
            format!("an increment returned {before} before the evacuation, and {after} after it");
        world.journal.violation(PROPERTY, detail);
    }
}

async fn check_restore(world: &Arc<World>) {
    let mut operator = Session::new(world, "clock steps: restore");
    let home = world.plan.home;
    let written = add_one(&operator, home, HOME_KEY).await;
    operator.pause(500, 3_000).await;
    let at_ms = world.hosts_of(home)[0].clock.now_ms();
    let from = ArchivedSource {
        source: STEPPED.to_owned(),
        is_backup: false,
        cluster: None,
        region: None,
        vault: None,
    };
    let to = RESTORED.to_owned();
    let restore =
        AdminCall::Restore { from, to, at_ms: Some(at_ms), kind: RestoreKind::DefaultSettings };
    while world.table(home, RESTORED).is_none() {
        match operator.call(|host| host.site.region == home, restore.clone()).await {
            Ok(_) => break,
            Err(reason) if reason.to_string().contains("the clocks were set back") => {
                return world.journal.count(Event::AmbiguousTimeRefused);
            }
            Err(reason) => operator.wait(reason).await,
        }
    }
    while world.table(home, RESTORED).is_none_or(|table| !table.serves()) {
        operator.wait("the table is not restored").await;
    }
    let get = json!({"TableName": RESTORED, "Key": tables::key(HOME_KEY), "ConsistentRead": true});
    let restored =
        count_of(&retry_until_ok(&operator, home, Operation::GetItem, &get).await["Item"]);
    if restored < written {
        let detail =
            format!("a counter was {written} before {at_ms}, and is restored as {restored}");
        world.journal.violation(PROPERTY, detail);
    }
}
