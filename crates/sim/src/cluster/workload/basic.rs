//! The workloads whose tables have the items that `tables` describes.

use super::client::{Client, Route};
use super::registers::Registers;
use super::stream::Consumer;
use super::tables::{
    self, ACCOUNTS, COLD, ITEMS, MOVED, REGISTERS, ROAMING, SCRATCH, SESSIONS, STRONG,
};
use super::{
    Checks, Workload, accounts, cold_items, counters, expiry, fixed, global, moves, results,
    vectors,
};
use crate::cluster::operator::requests::{create_table, enable_recovery, ensure};
use crate::cluster::operator::session::Session;
use crate::cluster::operator::{self, backups, kinesis, replicas, strong, triggers};
use crate::cluster::properties::convergence::eventually;
use crate::cluster::record::changes::EXPIRES;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use futures_util::FutureExt;
use meridian_runtime as rt;
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::sync::Arc;

pub const ITEMS_TABLE: Workload = Workload {
    event: Event::ItemsTable,
    table: ITEMS,
    weight: 12,
    set_up: |world| set_up_items(world).boxed(),
    run: |world| run_items(world).boxed(),
};

pub const COLD_TABLE: Workload = Workload {
    event: Event::ColdTable,
    table: COLD,
    weight: 2,
    set_up: |world| create(world, COLD, None).boxed(),
    run: |world| run_cold(world).boxed(),
};

pub const REGISTERS_TABLE: Workload = Workload {
    event: Event::RegistersTable,
    table: REGISTERS,
    weight: 3,
    set_up: |world| create(world, REGISTERS, Some(fixed::create())).boxed(),
    run: |world| run_registers(world).boxed(),
};

pub const ACCOUNTS_TABLE: Workload = Workload {
    event: Event::AccountsTable,
    table: ACCOUNTS,
    weight: 6,
    set_up: |world| {
        create(Arc::clone(&world), ACCOUNTS, None)
            .then(|()| backups::prepare_accounts(world))
            .boxed()
    },
    run: |world| run_accounts(world).boxed(),
};

pub const SCRATCH_TABLE: Workload = Workload {
    event: Event::ScratchTable,
    table: SCRATCH,
    weight: 2,
    set_up: |world| create(world, SCRATCH, None).boxed(),
    run: |world| {
        for region in world.plan.regions() {
            rt::spawn(global::write_scratch(Client::new(&world, Route::Region(region))));
        }
        operator::tables::change(world).map(no_checks).boxed()
    },
};

pub const STRONG_TABLE: Workload = Workload {
    event: Event::StrongTable,
    table: STRONG,
    weight: 8,
    set_up: |world| strong::set_up(world).boxed(),
    run: |world| run_strong(world).boxed(),
};

pub const MOVED_TABLE: Workload = Workload {
    event: Event::MovedTable,
    table: MOVED,
    weight: 2,
    set_up: |world| create(world, MOVED, None).boxed(),
    run: |world| moves::run(world).map(no_checks).boxed(),
};

pub const ROAMING_TABLE: Workload = Workload {
    event: Event::RoamingTable,
    table: ROAMING,
    weight: 2,
    set_up: |world| create(world, ROAMING, Some(cold_items::create())).boxed(),
    run: |world| {
        let tasks =
            vec![rt::spawn(replicas::run(Arc::clone(&world))), rt::spawn(cold_items::run(world))];
        results(tasks).map(no_checks).boxed()
    },
};

/// `properties::contents` checks the table.
pub fn no_checks<T>(_: T) -> Checks {
    std::future::ready(()).boxed()
}

fn at_home(world: &Arc<World>) -> Client {
    Client::new(world, Route::Region(world.plan.home))
}

/// Creates a table, and writes its first items with a transaction.
async fn create(world: Arc<World>, name: &'static str, transaction: Option<Value>) {
    let operator = Session::new(&world, name);
    create_table(&operator, tables::create(name)).await;
    if let Some(body) = transaction {
        let request = (Operation::TransactWriteItems, body);
        ensure(&operator, &mut at_home(&world), request, || false).await;
    }
}

async fn set_up_items(world: Arc<World>) {
    let (operator, home) = (Session::new(&world, ITEMS), world.plan.home);
    let mut body = tables::create(ITEMS);
    if world.plan.enables(Event::VectorIndex) {
        body["VectorIndexes"] = vec![tables::vector_index()].into();
    }
    create_table(&operator, body).await;
    enable_recovery(&operator, home, ITEMS).await;
    if !world.plan.enables(Event::TimeToLive) {
        return;
    }
    create_table(&operator, tables::create(SESSIONS)).await;
    for name in [ITEMS, SESSIONS] {
        let specification = json!({"Enabled": true, "AttributeName": EXPIRES});
        let body = json!({"TableName": name, "TimeToLiveSpecification": specification});
        let is_enabled = || world.table(home, name).is_some_and(|it| it.definition.ttl.is_some());
        let request = (Operation::UpdateTimeToLive, body);
        ensure(&operator, &mut at_home(&world), request, is_enabled).await;
    }
}

async fn run_items(world: Arc<World>) -> Checks {
    let (plan, client) = (&world.plan, |route| Client::new(&world, route));
    let regions = || plan.regions().map(Route::Region).map(client);
    let clients = regions().chain([client(Route::Router)]);
    let mut writers = Vec::from_iter(clients.map(|it| rt::spawn(global::write_items(it, ITEMS))));
    let has_expiry = plan.enables(Event::TimeToLive);
    if has_expiry {
        writers.extend(regions().map(|client| rt::spawn(expiry::write(client, ITEMS))));
        writers.push(rt::spawn(expiry::write(at_home(&world), SESSIONS)));
    }
    if plan.enables(Event::VectorIndex) {
        regions().for_each(|client| _ = rt::spawn(vectors::read(client)));
    }
    let consumers = vec![rt::spawn(Consumer::run(at_home(&world), ITEMS))];
    let mut operators = vec![
        rt::spawn(operator::tables::restore(Arc::clone(&world), ITEMS, plan.home)),
        rt::spawn(triggers::run(Arc::clone(&world))),
    ];
    if plan.enables(Event::Counters) {
        operators.push(rt::spawn(counters::run(Arc::clone(&world))));
    }
    results(operators).await;
    let (told, consumers) = (results(writers).await.concat(), results(consumers).await);
    Box::pin(async move {
        triggers::finish(&world).await;
        if has_expiry {
            expiry::check(&world).await;
        }
        check_streams(&world, consumers).await;
        global::check(&world, &told);
    })
}

async fn check_streams(world: &World, consumers: Vec<Consumer>) {
    for mut consumer in consumers {
        let attempts = eventually(world);
        while attempts.again("streams", consumer.difference().await).await {}
    }
}

async fn run_cold(world: Arc<World>) -> Checks {
    let clients = world.plan.regions().map(|region| Client::new(&world, Route::Region(region)));
    let told = results(clients.map(|it| rt::spawn(global::write_rarely(it))).collect()).await;
    Box::pin(async move { global::check(&world, &told.concat()) })
}

async fn run_registers(world: Arc<World>) -> Checks {
    rt::spawn(fixed::read(at_home(&world)));
    let registers = Registers::start(&world, REGISTERS);
    let spawn = |number| rt::spawn(registers.clone().run(at_home(&world), number));
    let clients = (1..=3).map(spawn).collect();
    backups::plan::run(Arc::clone(&world)).await;
    results(clients).await;
    Box::pin(async move { registers.check(&world, at_home(&world)).await })
}

async fn run_accounts(world: Arc<World>) -> Checks {
    let acknowledged = accounts::Acknowledged::default();
    let spawn = |_| rt::spawn(accounts::run(at_home(&world), acknowledged.clone()));
    let clients = (0..2).map(spawn).collect();
    let operators = vec![
        rt::spawn(backups::protect_accounts(Arc::clone(&world), acknowledged)),
        rt::spawn(kinesis::run(Arc::clone(&world))),
    ];
    results(operators).await;
    let receipts = results(clients).await.concat();
    Box::pin(async move { accounts::check(&world, at_home(&world), receipts).await })
}

async fn run_strong(world: Arc<World>) -> Checks {
    let (plan, client) = (&world.plan, |route| Client::new(&world, route));
    let table = plan.strong.expect("a plan with the table describes it");
    let (mut writers, mut consumers) = (Vec::new(), Vec::new());
    let registers = Registers::start(&world, STRONG);
    let mut operators = vec![rt::spawn(strong::run(Arc::clone(&world), table))];
    for (number, route) in (1..).zip(table.replicas().map(Route::Region).chain([Route::Router])) {
        writers.push(rt::spawn(global::write_items(client(route), STRONG)));
        operators.push(rt::spawn(registers.clone().run(client(route), number)));
    }
    // The other regions lose their streams and archives with their replicas.
    for region in table.replicas().filter(|region| *region == plan.home || !table.changes_mode) {
        consumers.push(rt::spawn(Consumer::run(client(Route::Region(region)), STRONG)));
        if region == plan.home || !plan.enables(Event::RegionDestroyed) {
            operators.push(rt::spawn(operator::tables::restore(
                Arc::clone(&world),
                STRONG,
                region,
            )));
        }
    }
    results(operators).await;
    let (told, consumers) = (results(writers).await.concat(), results(consumers).await);
    Box::pin(async move {
        registers.check(&world, at_home(&world)).await;
        check_streams(&world, consumers).await;
        global::check(&world, &told);
    })
}
