//! Moves the write region of a table, and checks the property `moves`: its counters stay linearizable unless a region
//! is Lost. The clients of every region share one counter while the table has a write region. Those of the home
//! region use another, which also spans the times without one.

use crate::cluster::faults::Partition;
use crate::cluster::operator::session::Session;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::counters::{Counter, increment};
use crate::cluster::workload::tables::MOVED;
use crate::cluster::world::World;
use futures_util::future::join_all;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::MoveRequest;
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_runtime as rt;
use meridian_wire::Operation;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const BEGIN_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub async fn run(world: Arc<World>) {
    tokio::join!(biased; operate(&world), count(&world, true), count(&world, false));
}

async fn operate(world: &Arc<World>) {
    let mut operator = Session::new(world, "moves");
    while operator.next_action(&[Event::TableMoved]).await.is_some() {
        let region = REGIONS[operator.random.index(world.plan.regions().len())];
        let write_region = operator.random.chance(800).then(|| region.to_owned());
        let request = MoveRequest { tables: vec![MOVED.to_owned()], write_region };
        let isolates = operator.random.chance(400);
        let duration = operator.random.millis(500, 2_500);
        if isolates && world.plan.enables(Event::RegionsSeparated) {
            rt::spawn(isolate_writer(Arc::clone(world), duration));
        }
        if operator.call(|_| true, AdminCall::TableMove(request)).await.is_ok() {
            world.journal.count(Event::TableMoved);
        }
    }
}

/// Isolates the write region as soon as a move has begun. A fault at a random time nearly always fails the rehearsal instead.
async fn isolate_writer(world: Arc<World>, duration: Duration) {
    let Ok(_fault_guard) = world.fault_lock.try_read() else { return };
    let moving_from = || {
        let route = world.global()?.tables().get(MOVED)?.write_region.clone();
        REGIONS.iter().position(|name| route.is_moving && route.region.as_deref() == Some(name))
    };
    let deadline = rt::now() + BEGIN_TIMEOUT;
    while moving_from().is_none() && rt::now() < deadline {
        rt::sleep(POLL_INTERVAL).await;
    }
    let Some(writer) = moving_from() else { return };
    world.journal.event(
        Event::RegionsSeparated,
        format_args!("{} for {duration:?}, during a move", REGIONS[writer]),
    );
    let _partition = Partition::new(&world, |from, to| {
        (from.site.region == writer) != (to.site.region == writer)
    });
    rt::sleep(duration).await;
}

async fn count(world: &Arc<World>, is_shared: bool) {
    let is_protected = |global: &GlobalState| {
        let writer = global.tables().get(MOVED).and_then(|it| it.write_region.region.as_ref());
        global.regions().values().all(|it| it.status != RegionStatus::Lost)
            && (writer.is_some() || !is_shared)
    };
    let losses = || {
        let counts = world.journal.counts();
        [Event::RegionDestroyed, Event::MajorityOfLogsLost, Event::RegionRolledBack]
            .map(|event| counts.get(&event).copied())
    };
    let mut waiting = Client::new(world, Route::Router);
    while waiting.think(500).await {
        let is_active = |region| world.status(region) == Some(RegionStatus::Active);
        // The lock is held from a loss of data until its repair.
        if !world.plan.regions().all(is_active) || world.redundancy.try_lock().is_err() {
            continue;
        }
        let before = losses();
        let has_ended = AtomicBool::new(false);
        let is_valid = || {
            let holds = losses() == before && world.global().is_some_and(|it| is_protected(&it));
            !has_ended.fetch_or(!holds, Relaxed) && holds
        };
        let counter = Counter::new(world, MOVED, "moves");
        let regions = world.plan.regions().filter(|it| is_shared || *it == world.plan.home);
        let routes = regions.map(Route::Region).chain(is_shared.then_some(Route::Router));
        let clients = routes.map(|route| counter.exercise(Client::new(world, route), &is_valid));
        let transactions =
            transact(Client::new(world, Route::Region(world.plan.home)), &counter, &is_valid);
        // The clients may all be waiting while a region is Lost.
        let watch = async { while is_valid() && waiting.think(100).await {} };
        tokio::join!(biased; join_all(clients), transactions, watch);
    }
}

/// A transaction that commits after a move would overwrite later increments, whose values then recur.
async fn transact(mut client: Client, counter: &Counter, is_valid: impl Fn() -> bool) {
    while client.think(1_500).await && is_valid() {
        let keys = [counter.key.clone(), format!("{}-{}", counter.key, client.random.index(3))];
        let updates = keys.map(|key| json!({"Update": increment(&client.world, MOVED, &key)}));
        // The transaction is refused while another region is the write region.
        let _ =
            client.attempt(Operation::TransactWriteItems, &json!({"TransactItems": updates})).await;
    }
}
