//! Imports and bulk puts, with the property `job-writes`: a job that has completed has written every row, and writes none
//! afterwards. Its leader is usually paused until a successor has ended the job and a client has deleted the items.

use crate::cluster::hosts::host::{BUCKET, Host};
use crate::cluster::operator::requests::send_until_effective;
use crate::cluster::operator::session::Session;
use crate::cluster::operator::tables::is_gone;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Failure, Route, values};
use crate::cluster::workload::tables;
use crate::cluster::world::World;
use meridian_runtime as rt;
use meridian_wire::{ApiError, Operation};
use object_store::ObjectStoreExt;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const OBJECTS: u64 = 4;
const ROWS_PER_OBJECT: u64 = 6;
/// The same maximum as for the fault `Pause`.
const PAUSE_MAX: Duration = Duration::from_secs(6);
/// How long a resumed leader has to send its delayed writes.
const RESUME_TIME: Duration = Duration::from_secs(1);

pub async fn run(world: Arc<World>) {
    let mut operator = Session::new(&world, "jobs");
    let mut client = Client::new(&world, Route::Ready(world.plan.home));
    while let Some(action) = operator.next_action(&[Event::Import, Event::BulkPut]).await {
        let table = format!("loaded{}", world.next_number());
        let keys = write_input(&world, &table).await;
        let (describe, body) = start(&operator, &mut client, action, &table).await;
        world.journal.event(action, &table);
        let (deleted, awaited) = tokio::sync::oneshot::channel::<()>();
        let delay = operator.random.millis(0, 300);
        // Pause between the leadership check and the write, where only fencing rejects it. A random delay seldom
        // ends there.
        let is_targeted = action == Event::BulkPut && operator.random.chance(500);
        let pause = async {
            if is_targeted {
                let _ = rt::timeout(PAUSE_MAX, world.bulk_put_confirmed.notified()).await;
            } else {
                rt::sleep(delay).await;
            }
            pause_leader(&world, awaited).await;
        };
        let work = async {
            let is_complete = await_end(&operator, &mut client, describe, body).await;
            if is_complete {
                expect(&operator, &mut client, &table, keys.len()).await;
                delete(&operator, &mut client, &table, &keys).await;
            }
            drop(deleted);
            is_complete
        };
        if tokio::join!(biased; work, pause).0 {
            rt::sleep(RESUME_TIME).await;
            expect(&operator, &mut client, &table, 0).await;
        }
        let body = json!({"TableName": table});
        send_until_effective(&operator, &mut client, Operation::DeleteTable, body, || {
            is_gone(&world, world.plan.home, &table)
        })
        .await;
        operator.pause(0, 8_000).await;
    }
}

/// Returns the keys of the rows.
async fn write_input(world: &World, table: &str) -> Vec<String> {
    let mut keys = Vec::new();
    for object in 0..OBJECTS {
        let object_keys =
            Vec::from_iter((0..ROWS_PER_OBJECT).map(|row| format!("{table}-{object}-{row}")));
        let lines =
            object_keys.iter().map(|key| json!({"Item": tables::item(key, 1)}).to_string() + "\n");
        let path = format!("{table}/in/{object}").into();
        world
            .bucket
            .put(&path, String::from_iter(lines).into())
            .await
            .expect("the bucket has no faults");
        keys.extend(object_keys);
    }
    keys
}

pub(super) async fn retry_until_ok(
    operator: &Session,
    client: &mut Client,
    operation: Operation,
    body: &Value,
) -> Value {
    loop {
        match client.attempt(operation, body).await {
            Ok(response) => return response,
            Err(failure) => operator.wait(format!("{operation:?} {body}: {failure:?}")).await,
        }
    }
}

/// Repeats a request until `accept` returns something. A node without a quorum describes an outdated state.
pub(super) async fn await_response<T>(
    operator: &Session,
    client: &mut Client,
    operation: Operation,
    body: Value,
    accept: impl Fn(&Value) -> Option<T>,
) -> T {
    loop {
        let response = retry_until_ok(operator, client, operation, &body).await;
        if let Some(accepted) = accept(&response) {
            return accepted;
        }
        operator.wait(format!("{operation:?} {body} returns {response}")).await;
    }
}

/// Returns the request that describes the job.
async fn start(
    operator: &Session,
    client: &mut Client,
    action: Event,
    table: &str,
) -> (Operation, Value) {
    let world = &operator.world;
    let prefix = format!("{table}/in/");
    if action == Event::Import {
        let body = json!({
            "ClientToken": table,
            "S3BucketSource": {"S3Bucket": BUCKET, "S3KeyPrefix": prefix},
            "InputFormat": "DYNAMODB_JSON",
            "TableCreationParameters": tables::create(table),
        });
        loop {
            let arn = match client.attempt(Operation::ImportTable, &body).await {
                Ok(mut started) => started["ImportTableDescription"]["ImportArn"].take(),
                // As in DynamoDB, the client token of an import that has ended no longer makes a repeated request
                // idempotent.
                Err(Failure::Rejected(ApiError::ResourceInUse(_))) => {
                    let mut listed =
                        retry_until_ok(operator, client, Operation::ListImports, &json!({})).await;
                    listed["ImportSummaryList"][0]["ImportArn"].take()
                }
                Err(_) => Value::Null,
            };
            if arn.as_str().is_some_and(|arn| arn.contains(&format!("/{table}/"))) {
                return (Operation::DescribeImport, json!({"ImportArn": arn}));
            }
            operator.wait(format!("the import of {table} has not begun")).await;
        }
    }
    let exists = || world.table(world.plan.home, table).is_some();
    send_until_effective(operator, client, Operation::CreateTable, tables::create(table), exists)
        .await;
    let body = json!({
        "TableName": table,
        "ClientToken": table,
        "InputS3Configuration": {"S3Bucket": BUCKET, "S3KeyPrefix": prefix, "InputFormat": "DYNAMODB_JSON"},
        "OutputS3Configuration": {"S3Bucket": BUCKET, "S3KeyPrefix": format!("{table}/out/"), "OutputType": ["ERROR"]},
    });
    let started = retry_until_ok(operator, client, Operation::StartBulkPutItems, &body).await;
    let arn = &started["BulkOperationDescription"]["BulkOperationArn"];
    (Operation::DescribeBulkOperation, json!({"BulkOperationArn": arn}))
}

/// Returns whether the job has completed. Faults can exhaust its attempts.
async fn await_end(
    operator: &Session,
    client: &mut Client,
    describe: Operation,
    body: Value,
) -> bool {
    let (kind, list, member) = match describe {
        Operation::DescribeImport => ("Import", Operation::ListImports, "ImportSummaryList"),
        _ => ("BulkOperation", Operation::ListBulkOperations, "BulkOperationsSummaryList"),
    };
    let ended = |response: &Value| {
        let job =
            response.get("ImportTableDescription").unwrap_or(&response["BulkOperationDescription"]);
        job["EndTime"].is_number().then(|| job.clone())
    };
    let job = await_response(operator, client, describe, body, ended).await;
    let journal = &operator.world.journal;
    journal.note(format_args!("a job has ended: {:?}", job.get("FailureCode")));
    let is_complete =
        job.get("FailureCode").is_none() && job[format!("{kind}Status")] != "CANCELLED";
    if is_complete && job["ProcessedItemCount"] != OBJECTS * ROWS_PER_OBJECT {
        journal.violation("job-writes", format!("the count of rows is wrong in {job}"));
    }
    let arn = format!("{kind}Arn");
    let status = format!("{kind}Status");
    let is_listed = |listed: &Value| {
        let one = listed[member].as_array()?.iter().find(|it| it[&arn] == job[&arn])?;
        (one[&status] == job[&status]).then_some(())
    };
    await_response(operator, client, list, json!({}), is_listed).await;
    is_complete
}

async fn pause_leader(world: &World, until: impl Future) {
    let Ok(_fault_guard) = world.fault_lock.try_read() else { return };
    let leads =
        |host: &Arc<Host>| host.node().is_some_and(|node| node.context.region_term().is_some());
    let Some(host) = world.hosts_of(world.plan.home).into_iter().find(leads) else { return };
    world.journal.event(Event::JobLeaderPaused, format_args!("node {}", host.id));
    host.set_paused(true);
    // The job may need this node.
    let _ = rt::timeout(PAUSE_MAX, until).await;
    host.set_paused(false);
}

async fn delete(operator: &Session, client: &mut Client, table: &str, keys: &[String]) {
    let deletes =
        Vec::from_iter(keys.iter().map(|key| json!({"DeleteRequest": {"Key": tables::key(key)}})));
    let body = json!({"RequestItems": {table: deletes}});
    while retry_until_ok(operator, client, Operation::BatchWriteItem, &body).await["UnprocessedItems"]
        != json!({})
    {
        operator.wait(format!("items of {table} are not deleted")).await;
    }
}

async fn expect(operator: &Session, client: &mut Client, table: &str, count: usize) {
    let found = loop {
        match client.scan(table, None).await {
            Ok(items) => break values(&items),
            Err(failure) => operator.wait(format!("Scan of {table}: {failure:?}")).await,
        }
    };
    if found.len() != count {
        let detail = format!("{table} has {:?} instead of {count} items", found.keys());
        operator.world.journal.violation("job-writes", detail);
    }
}
