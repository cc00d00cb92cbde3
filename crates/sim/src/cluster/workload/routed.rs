//! A table that is used only through the routers, while the operator changes its replicas and its read share.
//!
//! - `at-most-once`: a write is applied once if it succeeded, never if it had no effect, and otherwise at most once.
//! - `table-found`: a router that has been told of the table never reports it as not found, and in the end both serve it.
//! - `complete-replicas`: every read finds the items that the table had before it got a second replica.
//! - `read-shares`: in a healthy cluster, a share takes the eventually consistent reads, and no others.

use super::client::{Client, Failure, Route};
use super::counters::increment;
use super::tables::{self, key_of, value_of};
use super::{Checks, Workload};
use crate::cluster::operator::requests::{create_table, send_until_effective};
use crate::cluster::operator::session::Session;
use crate::cluster::plan::REGIONS;
use crate::cluster::properties::convergence::eventually;
use crate::cluster::record::event::Event;
use crate::cluster::router::ROUTERS;
use crate::cluster::world::World;
use futures_util::FutureExt;
use futures_util::future::join_all;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{ReadShare, ShareReadsRequest};
use meridian_base::Version;
use meridian_control::table::ReplicaStatus;
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const ROUTED: &str = "routed";
/// The items that are written first and never change. Each has its number as its value.
const FIXED_ITEMS: u64 = 24;
const COUNTERS: u64 = 4;

pub const ROUTED_TABLE: Workload = Workload {
    event: Event::RoutedTable,
    table: ROUTED,
    weight: 3,
    set_up: |world| set_up(world).boxed(),
    run: |world| run(world).boxed(),
};

/// The value of a write, and its outcome.
type WriteRecord = (u64, Result<(), Failure>);

fn fixed_key(number: u64) -> String {
    format!("fixed{number}")
}

fn get(number: u64, is_strong: bool) -> Value {
    json!({"TableName": ROUTED, "Key": tables::key(&fixed_key(number)), "ConsistentRead": is_strong})
}

fn replica(world: &World, region: usize) -> Option<ReplicaStatus> {
    world.global()?.tables().get(ROUTED)?.status_in(REGIONS[region])
}

/// In half of the seeds the table begins as a regional one.
async fn set_up(world: Arc<World>) {
    let mut operator = Session::new(&world, ROUTED);
    let home = world.plan.home;
    let mut client = Client::new(&world, Route::Region(home));
    // Without a stream, a regional table has no change records.
    let mut body = tables::create(ROUTED);
    body["StreamSpecification"] =
        json!({"StreamEnabled": true, "StreamViewType": "NEW_AND_OLD_IMAGES"});
    create_table(&operator, body).await;
    let put = |n| json!({"Put": {"TableName": ROUTED, "Item": tables::item(&fixed_key(n), n)}});
    let body = json!({"TransactItems": (0..FIXED_ITEMS).map(put).collect::<Vec<_>>()});
    send_until_effective(&operator, &mut client, Operation::TransactWriteItems, body, || false)
        .await;
    let is_global = operator.random.chance(500);
    for region in world.plan.regions().filter(|region| is_global && *region != home) {
        let body = tables::change_replica(ROUTED, REGIONS[region], true);
        send_until_effective(&operator, &mut client, Operation::UpdateTable, body, || {
            replica(&world, region).is_some()
        })
        .await;
    }
}

async fn run(world: Arc<World>) -> Checks {
    let clients = (0..ROUTERS).map(|router| exercise(Client::new(&world, Route::Router), router));
    let (written, ()) = tokio::join!(biased; join_all(clients), operate(&world));
    Box::pin(async move {
        check_served(&world).await;
        check_share(&world).await;
        check_written(&world, &written.concat()).await;
    })
}

fn share(region: Option<usize>, percent: u8) -> AdminCall {
    let read_share = region.map(|at| ReadShare { region: REGIONS[at].to_owned(), percent });
    AdminCall::TableShareReads(ShareReadsRequest { tables: vec![ROUTED.to_owned()], read_share })
}

/// Each request is sent once. Whatever its outcome, the clients must be unaffected.
async fn operate(world: &Arc<World>) {
    let mut operator = Session::new(world, "read shares");
    let mut client = Client::new(world, Route::Region(world.plan.home));
    while operator.next_action(&[Event::ReadsShared]).await.is_some() {
        let region = world.plan.random_other_region(&mut operator.random);
        let status = replica(world, region);
        let percent = if operator.random.chance(500) { 100 } else { 40 };
        let call = share(operator.random.chance(850).then_some(region), percent);
        if status.is_some() && operator.call(|_| true, call).await.is_ok() {
            world.journal.count(Event::ReadsShared);
            operator.pause(0, 2_000).await;
        }
        if status.is_none() || operator.random.chance(400) {
            let body = tables::change_replica(ROUTED, REGIONS[region], status.is_none());
            let result = client.attempt(Operation::UpdateTable, &body).await.map(drop);
            world.journal.note(format_args!("{body}: {result:?}"));
        }
    }
}

async fn exercise(mut client: Client, router: usize) -> Vec<WriteRecord> {
    let world = Arc::clone(&client.world);
    let mut written = Vec::new();
    while client.think(400).await {
        let number = client.random.below(FIXED_ITEMS);
        let is_strong = client.random.chance(300);
        let mut update = increment(&world, ROUTED, &format!("counter{}", number % COUNTERS));
        let value = update["ExpressionAttributeValues"][":v"]["S"].as_str();
        let value: u64 = value.and_then(|it| it.parse().ok()).expect("an increment sets a value");
        let (operation, body) = match client.random.below(10) {
            0..3 => (Operation::GetItem, get(number, is_strong)),
            3..5 => (Operation::Scan, json!({"TableName": ROUTED, "ConsistentRead": is_strong})),
            5 => (
                Operation::TransactWriteItems,
                json!({"TransactItems": [{"Update": update.take()}]}),
            ),
            _ => (Operation::UpdateItem, update),
        };
        client.delay = client.random.chance(30).then(|| client.random.millis(0, 2_000));
        let knew_table = world.routers.knows_table(router, ROUTED);
        let (result, region) = client.attempt_through(router, operation, &body).await;
        let describe = || {
            let region = region.map(|at| REGIONS[at]);
            format!("{operation:?} {body} through router {router}, in {region:?},")
        };
        match &result {
            Ok(response) => {
                if let Some(key) = missing_item(operation, number, response) {
                    world
                        .journal
                        .violation("complete-replicas", format!("{} lacks {key}", describe()));
                }
                if region != Some(world.routers.current(router)) {
                    world.journal.count(Event::ServedByOtherRegion);
                }
            }
            Err(Failure::Rejected(ApiError::ResourceNotFound(_))) if knew_table => {
                world.journal.violation("table-found", format!("{} finds no table", describe()));
            }
            Err(Failure::Rejected(
                ApiError::ResourceNotFound(_) | ApiError::TransactionCanceled(_),
            )) => {}
            Err(_) => client.expect_no_rejection(&describe(), &result),
        }
        if matches!(operation, Operation::UpdateItem | Operation::TransactWriteItems) {
            written.push((value, result.map(drop)));
        }
    }
    written
}

/// A fixed item that the response to a read lacks.
fn missing_item(operation: Operation, number: u64, response: &Value) -> Option<String> {
    let is_item = |item: &Value, n: u64| key_of(item) == fixed_key(n) && value_of(item) == Some(n);
    let missing = match operation {
        Operation::GetItem => (!is_item(&response["Item"], number)).then_some(number),
        Operation::Scan if response["LastEvaluatedKey"].is_null() => {
            let items = || response["Items"].as_array().into_iter().flatten();
            (0..FIXED_ITEMS).find(|n| !items().any(|item| is_item(item, *n)))
        }
        _ => None,
    };
    missing.map(fixed_key)
}

/// The regions that serve a read through each router.
async fn read_regions(world: &Arc<World>, is_strong: bool) -> Result<Vec<usize>, String> {
    let mut client = Client::new(world, Route::Router);
    let mut regions = Vec::new();
    for router in 0..ROUTERS {
        let (result, region) =
            client.attempt_through(router, Operation::GetItem, &get(0, is_strong)).await;
        result.map_err(|failure| format!("a read through router {router} fails: {failure:?}"))?;
        regions.extend(region);
    }
    Ok(regions)
}

async fn check_served(world: &Arc<World>) {
    let attempts = eventually(world);
    while attempts.should_retry("table-found", read_regions(world, true).await.map(drop)).await {}
}

/// Shares all reads with a region that takes no traffic, and then removes the share. A region knows its lag only behind
/// the regions with which it has a table in common, so the table must have all replicas.
async fn check_share(world: &Arc<World>) {
    if world.plan.regions().any(|region| replica(world, region).is_none()) {
        return;
    }
    let mut operator = Session::new(world, "read shares");
    let region = world.plan.regions().len() - 1;
    for shared in [Some(region), None] {
        operator.retry_until_ok(|_| true, share(shared, 100)).await;
        let attempts = eventually(world);
        while attempts.should_retry("read-shares", compare_readers(world, shared).await).await {}
    }
    world.journal.count(Event::ReadShareChecked);
}

async fn compare_readers(world: &Arc<World>, shared: Option<usize>) -> Result<(), String> {
    for is_strong in [false, true] {
        let found = read_regions(world, is_strong).await?;
        let expected =
            |router| shared.filter(|_| !is_strong).unwrap_or(world.routers.current(router));
        if found != Vec::from_iter((0..ROUTERS).map(expected)) {
            let kind = if is_strong { "strong" } else { "eventually consistent" };
            return Err(format!(
                "with a share in {shared:?}, {kind} reads go to the regions {found:?}"
            ));
        }
    }
    Ok(())
}

async fn check_written(world: &World, written: &[WriteRecord]) {
    let mut versions: BTreeMap<u64, BTreeSet<Version>> = BTreeMap::new();
    for change in world.changes.of(world.await_table(ROUTED).await) {
        if let Some(value) = change.value.filter(|_| change.key.starts_with("counter")) {
            versions.entry(value).or_default().insert(change.version);
        }
    }
    for (value, outcome) in written {
        let applied = versions.remove(value).unwrap_or_default();
        let allowed = match outcome {
            Ok(()) => 1..=1,
            Err(Failure::Unknown) => 0..=1,
            Err(Failure::NotApplied | Failure::Rejected(_)) => 0..=0,
        };
        if !allowed.contains(&applied.len()) {
            let detail =
                format!("the write of {value} ended with {outcome:?}, and has {applied:?}");
            world.journal.violation("at-most-once", detail);
        }
    }
}
