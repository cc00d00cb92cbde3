//! Requests of the DynamoDB API that the operator repeats until they take effect.

use crate::cluster::operator::session::Session;
use crate::cluster::workload::client::{Client, Route};
use meridian_wire::Operation;
use serde_json::{Value, json};

/// Sends a request until it succeeds or its effect shows.
pub async fn ensure(
    operator: &Session,
    client: &mut Client,
    (operation, body): (Operation, Value),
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
    ensure(operator, &mut client, (Operation::UpdateContinuousBackups, body), || false).await;
}
