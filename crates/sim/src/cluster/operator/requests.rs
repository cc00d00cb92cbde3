//! Requests of the DynamoDB API that the operator repeats until they take effect.

use crate::cluster::operator::session::Session;
use crate::cluster::plan::REGIONS;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables;
use meridian_wire::Operation;
use serde_json::{Value, json};

/// Sends a request until it succeeds or its effect shows.
pub async fn send_until_effective(
    operator: &Session,
    client: &mut Client,
    operation: Operation,
    body: Value,
    is_done: impl Fn() -> bool,
) {
    while !is_done() {
        match client.attempt(operation, &body).await {
            Ok(_) => return,
            Err(failure) => operator.wait(format!("{body}: {failure:?}")).await,
        }
    }
}

pub async fn enable_recovery(operator: &Session, region: usize, table: &str) {
    let mut client = Client::new(&operator.world, Route::Region(region));
    let body = json!({
        "TableName": table,
        "PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": true},
    });
    send_until_effective(operator, &mut client, Operation::UpdateContinuousBackups, body, || false)
        .await;
}

/// Creates a table in the home region, and gives it its replicas if it is one of the plan's global tables.
pub async fn create_table(operator: &Session, body: Value) {
    let world = &operator.world;
    let home = operator.world.plan.home;
    let name = body["TableName"].as_str().expect("the request names its table").to_owned();
    let mut client = Client::new(world, Route::Region(home));
    let exists = || world.table(home, &name).is_some();
    send_until_effective(operator, &mut client, Operation::CreateTable, body, exists).await;
    let is_global = world.plan.global_tables().any(|global| global == name);
    for region in world.plan.regions().filter(|it| is_global && *it != home).map(|it| REGIONS[it]) {
        let body = tables::change_replica(&name, region, true);
        let exists =
            || world.global().is_some_and(|all| all.tables_of(region).any(|(of, ..)| *of == name));
        send_until_effective(operator, &mut client, Operation::UpdateTable, body, exists).await;
    }
}
