//! The budgets of a get, a put and an idle second, which keep their costs from growing unnoticed.
//!
//! Nine nodes run on virtual time and one thread, so the counts do not depend on the machine. A request passes through
//! a router and a node's endpoint, and its counts include the simulated client, network and disks.

use super::hosts::surroundings::Surroundings;
use super::operator::session::Session;
use super::operator::{requests, setup};
use super::plan::Plan;
use super::record::journal::Journal;
use super::run::STACK_BYTES;
use super::workload::client::{Client, Route};
use super::world::World;
use crate::environment::disk;
use crate::environment::runtime::simulate;
use meridian_runtime as rt;
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const COUNTS: [&str; 3] = ["allocations", "polls", "messages"];
/// About a tenth above the counts. Lower a budget after an improvement, and raise one only with a reason.
const BUDGETS: [(&str, Counts); 3] = [
    ("idle second", [25_000.0, 3100.0, 530.0]),
    ("put", [340.0, 61.0, 4.4]),
    ("strong get", [87.0, 9.0, 0.5]),
];

const PARTITIONS: u32 = 8;
/// The requests must span seconds, or their counts depend on which periodic tasks run meanwhile.
const REQUESTS: u32 = 1_000;
const IDLE_SECONDS: u32 = 5;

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

fn counts(world: &World) -> [u64; 3] {
    let ids: Vec<_> = world.hosts().iter().map(|host| host.id).collect();
    let pairs = ids.iter().flat_map(|from| ids.iter().map(move |to| (*from, *to)));
    let messages = pairs.map(|(from, to)| world.network.link(from, to).messages.load(Relaxed));
    [ALLOCATIONS.get(), rt::polls(), messages.sum()]
}

/// The counts for each of `times` repetitions in `work`, less those of an idle cluster in the same time.
async fn measure(
    world: &World,
    idle: Counts,
    times: u32,
    work: impl Future<Output = ()>,
) -> Counts {
    let (before, began) = (counts(world), rt::now());
    work.await;
    let (after, seconds) = (counts(world), began.elapsed().as_secs_f64());
    std::array::from_fn(|at| {
        ((after[at] - before[at]) as f64 - idle[at] * seconds) / f64::from(times)
    })
}

async fn send_all(client: &mut Client, operation: Operation, bodies: &[Value]) {
    for body in bodies {
        client.attempt_through(0, operation, body).await.0.unwrap();
    }
}

async fn costs(world: Arc<World>) -> [Counts; 3] {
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

#[test]
fn requests_and_idle_nodes_stay_within_their_budgets() {
    let run = || {
        disk::set_sync_ms_max(1);
        disk::set_stalls(false);
        simulate(1, async {
            let surroundings =
                Surroundings::new(Plan::quiet(PARTITIONS), Arc::new(Journal::new(false)));
            rt::spawn(async { costs(World::start(surroundings)).await }).await.unwrap()
        })
    };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run).unwrap();
    let (costs, panics) = thread.join().unwrap();
    assert_eq!(panics, []);
    let mut exceeded = Vec::new();
    for ((subject, budgets), costs) in BUDGETS.into_iter().zip(costs) {
        for ((name, budget), cost) in COUNTS.into_iter().zip(budgets).zip(costs) {
            let line = format!("{name} per {subject}: {cost:.1}, with a budget of {budget}");
            println!("{line}");
            exceeded.extend((cost > budget).then_some(line));
        }
    }
    assert!(exceeded.is_empty(), "{exceeded:#?}");
}
