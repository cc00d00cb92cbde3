//! The budgets of a get, a put and an idle second, for a regional and for a global table. They keep those costs from
//! growing unnoticed.
//!
//! The nodes run on virtual time and one thread, so the counts do not depend on the machine. A request passes through
//! a router and a node's endpoint, and its counts include the simulated client, network and disks.

use super::hosts::shared_environment::SharedEnvironment;
use super::operator::session::Session;
use super::operator::{requests, setup};
use super::plan::{Plan, REGIONS};
use super::properties::health::check_health;
use super::record::journal::Journal;
use super::run::STACK_BYTES;
use super::workload::client::{Client, Route};
use super::workload::tables;
use super::world::World;
use crate::environment::disk;
use crate::environment::runtime::simulate;
use meridian_base::GroupId;
use meridian_runtime as rt;
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const COUNTS: [&str; 4] = ["allocations", "polls", "messages", "entries"];
/// About a tenth above the counts. Lower a budget after an improvement, and raise one only with a reason.
const REGIONAL_BUDGETS: [(&str, Counts); 3] = [
    ("idle second", [25_000.0, 3100.0, 530.0, 2.0]),
    ("put", [340.0, 61.0, 4.4, 1.1]),
    ("strong get", [87.0, 9.0, 0.5, 0.01]),
];
/// The table has an index and point-in-time recovery in three regions. A put includes the background work of its time.
/// Idle entries come in waves, so their budget leaves room for one more wave.
const GLOBAL_BUDGETS: [(&str, Counts); 2] = [
    ("put to a global table", [9400.0, 1250.0, 135.0, 7.6]),
    ("idle second of a global table", [59_000.0, 6200.0, 840.0, 10.0]),
];

const PARTITIONS: u32 = 8;
/// The requests must span seconds, or their counts depend on which periodic tasks run meanwhile.
const REQUESTS: u32 = 1_000;
const IDLE_SECONDS: u32 = 5;

const GLOBAL_TABLE: &str = "global";
const GLOBAL_PARTITIONS: u32 = 16;
const GLOBAL_PUTS: u32 = 120;
/// Each partition is written about every two seconds, so its writes share no entries.
const GLOBAL_PUT_INTERVAL: Duration = Duration::from_millis(100);
/// The time in which the cursors of the last write are stored, and its change is archived and trimmed.
const GLOBAL_SETTLING: Duration = Duration::from_secs(25);
/// Spans the longest time for which an announcement waits for an entry.
const GLOBAL_IDLE_SECONDS: u32 = 15;

type Counts = [f64; COUNTS.len()];

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is passed to the system's allocator unchanged.
#[expect(unsafe_code, reason = "the trait of an allocator is unsafe")]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        unsafe { System.alloc(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        unsafe { System.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { System.dealloc(block, layout) }
    }
}

/// The entries of all partitions, each counted once.
fn entries(world: &World) -> u64 {
    let mut applied = BTreeMap::new();
    for host in world.hosts() {
        let node = host.node().unwrap();
        let open = node.context.hosting.partitions();
        let sleeping = node.context.hosting.sleeping_partitions();
        let ids = open.iter().map(|it| it.spec.partition);
        for id in ids.chain(sleeping.iter().map(|it| it.spec.partition)) {
            let index = node.context.hosting.applied(GroupId::Partition(id));
            let highest: &mut u64 = applied.entry((host.site.region, id)).or_default();
            *highest = index.map_or(0, |it| it.0).max(*highest);
        }
    }
    applied.values().sum()
}

fn counts(world: &World) -> [u64; COUNTS.len()] {
    let ids: Vec<_> = world.hosts().iter().map(|host| host.id).collect();
    let pairs = ids.iter().flat_map(|from| ids.iter().map(move |to| (*from, *to)));
    let messages = pairs.map(|(from, to)| world.network.link(from, to).messages.load(Relaxed));
    [ALLOCATIONS.get(), rt::poll_count(), messages.sum(), entries(world)]
}

/// The counts for each of `times` repetitions in `work`, less those of an idle cluster in the same time.
async fn measure(
    world: &World,
    idle: Counts,
    times: u32,
    work: impl Future<Output = ()>,
) -> Counts {
    let before = counts(world);
    let began = rt::now();
    work.await;
    let after = counts(world);
    let seconds = began.elapsed().as_secs_f64();
    std::array::from_fn(|at| {
        ((after[at] - before[at]) as f64 - idle[at] * seconds) / f64::from(times)
    })
}

async fn send_all(client: &mut Client, operation: Operation, bodies: &[Value]) {
    for body in bodies {
        client.attempt_through(0, operation, body).await.0.unwrap();
    }
}

async fn regional_costs(world: Arc<World>) -> [Counts; 3] {
    setup::run(&world).await;
    let table = json!({
        "TableName": "budget",
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    });
    requests::create_table(&Session::new(&world, "budget"), table).await;
    let id = |number: u32| json!({"S": number.to_string()});
    let put =
        |it| json!({"TableName": "budget", "Item": {"id": id(it), "v": {"S": "x".repeat(100)}}});
    let get = |it| json!({"TableName": "budget", "Key": {"id": id(it)}, "ConsistentRead": true});
    let puts = Vec::from_iter((0..2 * REQUESTS).map(put));
    let (first_puts, puts) = puts.split_at(REQUESTS as usize);
    let gets = Vec::from_iter((0..REQUESTS).map(get));

    let client = &mut Client::new(&world, Route::Router);
    rt::sleep(Duration::from_secs(2)).await;
    // The router learns the leaders.
    send_all(client, Operation::PutItem, first_puts).await;
    rt::sleep(Duration::from_secs(2)).await;
    let pause = rt::sleep(Duration::from_secs(IDLE_SECONDS.into()));
    let idle = measure(&world, Counts::default(), IDLE_SECONDS, pause).await;
    let put = measure(&world, idle, REQUESTS, send_all(client, Operation::PutItem, puts)).await;
    let get = measure(&world, idle, REQUESTS, send_all(client, Operation::GetItem, &gets)).await;
    [idle, put, get]
}

async fn create_global_table(world: &Arc<World>) {
    let operator = Session::new(world, "budget");
    let mut table = tables::create(tables::ITEMS);
    table["TableName"] = json!(GLOBAL_TABLE);
    table.as_object_mut().unwrap().remove("StreamSpecification");
    requests::create_table(&operator, table).await;
    let client = &mut Client::new(world, Route::Region(0));
    for region in &REGIONS[1..3] {
        let body = tables::change_replica(GLOBAL_TABLE, region, true);
        requests::send_until_effective(&operator, client, Operation::UpdateTable, body, || false)
            .await;
    }
    for region in 0..3 {
        requests::enable_recovery(&operator, region, GLOBAL_TABLE).await;
    }
    while let Err(reason) = check_health(world) {
        operator.wait(reason).await;
    }
}

/// Each put adds one entry to the index.
async fn put_steadily(client: &mut Client, keys: Range<u32>, interval: Duration) {
    for key in keys {
        let next = rt::now() + interval;
        let key = json!({"S": key.to_string()});
        let put = json!({"TableName": GLOBAL_TABLE, "Item": {"pk": key, "g": key}});
        send_all(client, Operation::PutItem, &[put]).await;
        rt::sleep_until(next).await;
    }
}

async fn global_costs(world: Arc<World>) -> [Counts; 2] {
    setup::run(&world).await;
    create_global_table(&world).await;
    let client = &mut Client::new(&world, Route::Router);
    rt::sleep(Duration::from_secs(2)).await;
    // These puts reach every partition, which then stays awake.
    put_steadily(client, 0..GLOBAL_PUTS, GLOBAL_PUT_INTERVAL / 4).await;
    let puts = put_steadily(client, GLOBAL_PUTS..2 * GLOBAL_PUTS, GLOBAL_PUT_INTERVAL);
    let put = measure(&world, Counts::default(), GLOBAL_PUTS, puts).await;
    rt::sleep(GLOBAL_SETTLING).await;
    let pause = rt::sleep(Duration::from_secs(GLOBAL_IDLE_SECONDS.into()));
    let idle = measure(&world, Counts::default(), GLOBAL_IDLE_SECONDS, pause).await;
    for host in world.hosts() {
        let sleeping = host.node().unwrap().context.hosting.sleeping_partitions();
        assert!(sleeping.is_empty(), "the idle table must be awake");
    }
    [put, idle]
}

/// The messages that each node sends in an idle second, in ascending order.
async fn idle_messages(world: Arc<World>) -> Vec<f64> {
    setup::run(&world).await;
    rt::sleep(Duration::from_secs(1)).await;
    let hosts = world.hosts();
    let sent = |from| -> u64 {
        hosts.iter().map(|to| world.network.link(from, to.id).messages.load(Relaxed)).sum()
    };
    let before = Vec::from_iter(hosts.iter().map(|host| sent(host.id)));
    rt::sleep(Duration::from_secs(IDLE_SECONDS.into())).await;
    let grown = hosts.iter().zip(before).map(|(host, before)| sent(host.id) - before);
    let mut rates = Vec::from_iter(grown.map(|count| count as f64 / f64::from(IDLE_SECONDS)));
    rates.sort_by(f64::total_cmp);
    rates
}

fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    plan: Plan,
    work: fn(Arc<World>) -> F,
) -> T {
    let simulation = move || {
        disk::set_sync_ms_max(1);
        disk::set_stalls(false);
        simulate(1, async move {
            let shared_environment = SharedEnvironment::new(plan, Arc::new(Journal::new(false)));
            rt::spawn(async move { work(World::start(shared_environment)).await }).await.unwrap()
        })
    };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(simulation).unwrap();
    let (result, panics) = thread.join().unwrap();
    assert_eq!(panics, []);
    result
}

fn check_budgets<const N: usize>(budgets: [(&str, Counts); N], costs: [Counts; N]) {
    let mut exceeded = Vec::new();
    for ((subject, budgets), costs) in budgets.into_iter().zip(costs) {
        for ((name, budget), cost) in COUNTS.into_iter().zip(budgets).zip(costs) {
            let line = format!("{name} per {subject}: {cost:.2}, with a budget of {budget}");
            println!("{line}");
            exceeded.extend((cost > budget).then_some(line));
        }
    }
    assert!(exceeded.is_empty(), "{exceeded:#?}");
}

#[test]
fn requests_and_idle_nodes_stay_within_their_budgets() {
    check_budgets(REGIONAL_BUDGETS, run(Plan::quiet(PARTITIONS), regional_costs));
}

#[test]
fn a_busy_and_an_idle_global_table_stay_within_their_budgets() {
    check_budgets(GLOBAL_BUDGETS, run(Plan::quiet(GLOBAL_PARTITIONS), global_costs));
}

#[test]
fn an_idle_node_sends_at_most_15_times_the_messages_in_a_region_of_ten_times_the_nodes() {
    let [few, many] = [3, 30].map(|nodes| {
        let mut plan = Plan::quiet(1);
        plan.nodes = vec![nodes];
        run(plan, idle_messages)
    });
    println!("messages a second: {few:.0?} and {many:.0?}");
    assert!(many[15] <= 15.0 * few[1], "the median node");
    // A leader has 14.5 times the peers, and may lead both control groups in one region but not in the other.
    assert!(many[29] <= 20.0 * few[2], "the busiest node");
}
