//! Global tables of accounts, used through the DynamoDB API. Every region has another partition map.

use crate::cluster_tests::harness::testing::{Cluster, answered, change, definition, eventually};
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_api::{RequestContext, RequestError, handle_with_tokens};
use meridian_control::table::ReplicaStatus::Active;
use meridian_node::Node;
use meridian_routing::fencing::Tokens;
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};

/// Names are at least three characters long in the API.
pub const TABLES: [&str; 2] = ["accounts", "ledger"];
pub const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

pub type Request = (Operation, Value);

/// A cluster whose first `replicas` regions have the tables.
pub async fn start(regions: u64, replicas: usize, tables: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(regions, |options| {
        options.options.partitions =
            [2, 3, 1][usize::try_from(options.options.node.0).unwrap() - 1];
    });
    let cluster = cluster.await;
    create(&cluster, replicas, tables).await;
    cluster
}

pub async fn create(cluster: &Cluster, replicas: usize, tables: &[&str]) {
    let node = cluster.node(1);
    for table in tables {
        let create = async || node.create_table(table, definition(), Vec::new()).await;
        change(create, || node.table(table).is_some()).await;
        eventually("it serves", async || node.table(table).is_some_and(|it| it.serves())).await;
        for region in 2..=replicas {
            add_replica(cluster, table, region).await;
        }
    }
}

pub async fn add_replica(cluster: &Cluster, table: &str, region: usize) {
    let create = vec![ReplicaChange::Create(format!("region-{region}"))];
    let replica = || cluster.node(region).table(table);
    let add = async || cluster.node(1).update_replicas(table, create.clone()).await;
    change(add, || replica().is_some()).await;
    eventually("every region serves the table", async || {
        (1..=region).all(|each| {
            cluster.node(each).table(table).is_some_and(|table| {
                let replicas = table.global.iter().flat_map(|global| global.replicas.values());
                table.serves() && replicas.filter(|it| **it == Active).count() == region
            })
        })
    })
    .await;
}

pub async fn send(cluster: &Cluster, region: usize, request: &Request) -> Result<Value, ApiError> {
    send_to(cluster.node(region), request).await
}

pub async fn send_to(node: &Node, request: &Request) -> Result<Value, ApiError> {
    send_with_tokens(node, request, None).await.map_err(|failure| failure.error)
}

/// Sends a request as a router does, if it has tokens.
pub async fn send_with_tokens(
    node: &Node,
    request: &Request,
    tokens: Option<&Tokens>,
) -> Result<Value, RequestError> {
    let context = RequestContext {
        region: node.context.options.region.clone(),
        endpoint: String::new(),
        require_s3_permissions: true,
    };
    let target = request.0.target();
    let body = request.1.to_string();
    let response =
        handle_with_tokens(node, &context, None, &target, body.as_bytes(), None, tokens).await?;
    Ok(serde_json::from_slice(&response).unwrap())
}

/// Retries as an SDK does.
pub async fn succeeds(cluster: &Cluster, region: usize, request: &Request) -> Value {
    answered(async || send(cluster, region, request).await).await
}

pub fn key(table: &str, key: &str) -> Value {
    json!({"TableName": table, "Key": {"pk": {"S": key}}})
}

pub fn add(table: &str, name: &str) -> Value {
    let mut update = key(table, name);
    update["UpdateExpression"] = json!("ADD n :n");
    update["ExpressionAttributeValues"] = json!({":n": {"N": "100"}});
    update
}

pub fn transaction(token: &str, actions: impl IntoIterator<Item = Value>) -> Request {
    let actions: Vec<Value> = actions.into_iter().collect();
    (Operation::TransactWriteItems, json!({"ClientRequestToken": token, "TransactItems": actions}))
}

/// Adds 100 to each of these accounts.
pub fn deposit(token: &str, keys: &[&str]) -> Request {
    transaction(token, keys.iter().map(|key| json!({"Update": add(TABLES[0], key)})))
}

pub async fn balance(cluster: &Cluster, region: usize, table: &str, name: &str) -> Option<u64> {
    let mut get = key(table, name);
    get["ConsistentRead"] = json!(true);
    let found = succeeds(cluster, region, &(Operation::GetItem, get)).await;
    found["Item"]["n"]["N"].as_str().map(|n| n.parse().unwrap())
}
