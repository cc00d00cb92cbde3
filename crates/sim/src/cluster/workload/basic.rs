//! The workloads whose tables have the items that `tables` describes.

use super::client::{Client, Route};
use super::registers::Registers;
use super::stream::Consumer;
use super::tables::{
    self, ACCOUNTS, COLD, ITEMS, MOVED, REGISTERS, ROAMING, SCRATCH, SESSIONS, STRONG,
};
use super::{
    Checks, Workload, accounts, cold_items, counters, expiry, fixed, global, join_results, moves,
    vectors,
};
use crate::cluster::operator::requests::{create_table, enable_recovery, send_until_effective};
use crate::cluster::operator::session::Session;
use crate::cluster::operator::{self, backups, kinesis, replicas, triggers};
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
    set_up: |world| set_up_accounts(world).boxed(),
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
    set_up: |world| set_up_strong(world).boxed(),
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
        join_results(tasks).map(no_checks).boxed()
    },
};

/// `properties::contents` checks the table.
pub fn no_checks<T>(_: T) -> Checks {
    std::future::ready(()).boxed()
}

fn home_region_client(world: &Arc<World>) -> Client {
    Client::new(world, Route::Region(world.plan.home))
}

/// Creates a table, and writes its first items with a transaction.
async fn create(world: Arc<World>, name: &'static str, transaction: Option<Value>) {
    let operator = Session::new(&world, name);
    create_table(&operator, tables::create(name)).await;
    if let Some(body) = transaction {
        send_until_effective(
            &operator,
            &mut home_region_client(&world),
            Operation::TransactWriteItems,
            body,
            || false,
        )
        .await;
    }
}

async fn set_up_accounts(world: Arc<World>) {
    for name in accounts::tables(&world.plan) {
        create(Arc::clone(&world), name, None).await;
    }
    backups::prepare_accounts(world).await;
}

async fn set_up_strong(world: Arc<World>) {
    let operator = Session::new(&world, STRONG);
    create_table(&operator, tables::create(STRONG)).await;
    enable_recovery(&operator, world.plan.home, STRONG).await;
}

async fn set_up_items(world: Arc<World>) {
    let operator = Session::new(&world, ITEMS);
    let home = world.plan.home;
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
        send_until_effective(
            &operator,
            &mut home_region_client(&world),
            Operation::UpdateTimeToLive,
            body,
            is_enabled,
        )
        .await;
    }
}

async fn run_items(world: Arc<World>) -> Checks {
    let plan = &world.plan;
    let client = |route| Client::new(&world, route);
    let regions = || plan.regions().map(Route::Region).map(client);
    let clients = regions().chain([client(Route::Router)]);
    let mut writers = Vec::from_iter(clients.map(|it| rt::spawn(global::write_items(it, ITEMS))));
    let has_expiry = plan.enables(Event::TimeToLive);
    if has_expiry {
        writers.extend(regions().map(|client| rt::spawn(expiry::write(client, ITEMS))));
        writers.push(rt::spawn(expiry::write(Client::of_table(&world, SESSIONS), SESSIONS)));
    }
    if plan.enables(Event::VectorIndex) {
        regions().for_each(|client| _ = rt::spawn(vectors::read(client)));
    }
    let consumers = vec![rt::spawn(Consumer::run(home_region_client(&world), ITEMS))];
    let mut operators = vec![
        rt::spawn(operator::tables::restore(Arc::clone(&world), ITEMS, plan.home)),
        rt::spawn(triggers::run(Arc::clone(&world))),
    ];
    if plan.enables(Event::Counters) {
        operators.push(rt::spawn(counters::run(Arc::clone(&world))));
    }
    join_results(operators).await;
    let outcomes = join_results(writers).await.concat();
    let consumers = join_results(consumers).await;
    Box::pin(async move {
        triggers::finish(&world).await;
        if has_expiry {
            expiry::check(&world).await;
        }
        check_streams(&world, consumers).await;
        global::check(&world, &outcomes);
    })
}

async fn check_streams(world: &World, consumers: Vec<Consumer>) {
    for mut consumer in consumers {
        let attempts = eventually(world);
        while attempts.should_retry("streams", consumer.difference().await).await {}
    }
}

async fn run_cold(world: Arc<World>) -> Checks {
    let clients = world.plan.regions().map(|region| Client::new(&world, Route::Region(region)));
    let outcomes =
        join_results(clients.map(|it| rt::spawn(global::write_rarely(it))).collect()).await;
    Box::pin(async move { global::check(&world, &outcomes.concat()) })
}

async fn run_registers(world: Arc<World>) -> Checks {
    rt::spawn(fixed::read(home_region_client(&world)));
    let registers = Registers::start(&world, REGISTERS);
    let spawn = |number| rt::spawn(registers.clone().run(home_region_client(&world), number));
    let clients = (1..=3).map(spawn).collect();
    backups::plan::run(Arc::clone(&world)).await;
    join_results(clients).await;
    Box::pin(async move { registers.check(&world, home_region_client(&world)).await })
}

async fn run_accounts(world: Arc<World>) -> Checks {
    let acknowledged = accounts::AcknowledgedReceipts::default();
    let spawn =
        |_| rt::spawn(accounts::run(Client::of_table(&world, ACCOUNTS), acknowledged.clone()));
    let clients = (0..2).map(spawn).collect();
    let operators = vec![
        rt::spawn(backups::protect_accounts(Arc::clone(&world), acknowledged)),
        rt::spawn(kinesis::run(Arc::clone(&world))),
    ];
    join_results(operators).await;
    let receipts = join_results(clients).await.concat();
    Box::pin(async move { accounts::check(&world, home_region_client(&world), receipts).await })
}

async fn run_strong(world: Arc<World>) -> Checks {
    let plan = &world.plan;
    let client = |route| Client::new(&world, route);
    let table = plan.strong.expect("a plan with the strong table has a `StrongPlan`");
    let mut writers = Vec::new();
    let mut consumers = Vec::new();
    let registers = Registers::start(&world, STRONG);
    let mut operators = Vec::new();
    for (number, route) in (1..).zip(table.replicas().map(Route::Region).chain([Route::Router])) {
        writers.push(rt::spawn(global::write_items(client(route), STRONG)));
        operators.push(rt::spawn(registers.clone().run(client(route), number)));
    }
    // A region loses its stream and its archive with its replica.
    let keeps = |region: &usize| {
        !table.changes_mode || *region == plan.home && !plan.may_leave_home(STRONG)
    };
    let loses_regions =
        plan.enables(Event::RegionDestroyed) || plan.enables(Event::RegionDestroyedAtStep);
    for region in table.replicas().filter(keeps) {
        consumers.push(rt::spawn(Consumer::run(client(Route::Region(region)), STRONG)));
        if region == plan.home || !loses_regions {
            operators.push(rt::spawn(operator::tables::restore(
                Arc::clone(&world),
                STRONG,
                region,
            )));
        }
    }
    join_results(operators).await;
    let outcomes = join_results(writers).await.concat();
    let consumers = join_results(consumers).await;
    Box::pin(async move {
        registers.check(&world, home_region_client(&world)).await;
        check_streams(&world, consumers).await;
        global::check(&world, &outcomes);
    })
}
