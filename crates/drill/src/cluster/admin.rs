//! The admin endpoint of one node.
//!
//! # Invariants
//!
//! - This client never retries; callers decide what to repeat.
//!
//! Tested below: the parsing of answers; the calls by `rehearsal.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::{join_all, select_ok};
use http::Method;
use meridian_client::Secret;
use meridian_client::admin::AdminClient;
use meridian_client::cluster_file::Cluster;
use meridian_client::fault::{FaultClient, FaultKind, Location, Responses};
use meridian_client::http::authority;
use meridian_control::health::{NodeHealth, RegionHealth};
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::cluster::operator_key;
use crate::health::routers::status_of_metrics;

/// Longest wait for an answer that a node has at hand.
const QUICK_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for an operation that moves data.
const SLOW_TIMEOUT: Duration = Duration::from_secs(180);

/// A partition of a table in one region, as a node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionView {
    /// Name of its table.
    pub table: String,
    pub partition: u64,
    pub region: String,
    /// The node that leads it, if known.
    pub leader: Option<u64>,
    /// The nodes that hold it.
    pub replicas: Vec<u64>,
    /// It has a leader, or sleeps and can elect one.
    pub is_available: bool,
}

/// A region and its state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionView {
    pub name: String,
    /// Its state, such as `Active`.
    pub state: String,
    pub epoch: u64,
}

/// The newest state of each region that any node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionsView {
    pub regions: Vec<RegionView>,
    /// The cluster may mark a silent region Lost by itself.
    pub auto_fail: bool,
}

/// A node that has not been removed, as another node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    pub location: Location,
    pub is_alive: bool,
    pub wrong_clock: bool,
    /// What is wrong with it, as the rest of a sentence.
    pub problem: Option<String>,
}

/// What a router reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterView {
    /// The region that takes the traffic.
    pub region: String,
    /// The regions that take no traffic until their failback.
    pub abandoned: Vec<String>,
    /// The endpoints of the nodes that it avoids because they are slow.
    pub ejected: Vec<String>,
}

/// What a node says of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatusView {
    pub cluster_id: Option<String>,
    /// The node that responded.
    pub node: Option<u64>,
    pub nodes: Vec<MemberView>,
    pub regions: Vec<RegionView>,
    /// The partitions that it knows of.
    pub partitions: Vec<PartitionView>,
    /// The nodes with a recent health report. Releases before 0.4.0 have none.
    pub health: Vec<NodeHealth>,
}

/// A stranded write and what became of it, as `region failback` lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StrandedWrite {
    /// Name of the table.
    pub table: String,
    /// The partition key, for the drill's own tables.
    pub key: String,
    /// `merged` or `overwritten`.
    pub outcome: String,
    /// The time of its version, in milliseconds since the Unix epoch.
    pub written_ms: Option<u64>,
    /// When it reached another region. Releases before 0.4.0 do not report this.
    pub found_ms: Option<u64>,
}

/// The admin endpoint of one node.
pub struct Admin(AdminClient);

impl Admin {
    /// Names the endpoint; connects to nothing yet.
    pub fn new(url: &str, secret: Option<&Secret>) -> anyhow::Result<Admin> {
        let client = AdminClient::new(&authority(url)?, secret.cloned(), QUICK_TIMEOUT);
        Ok(Admin(match operator_key::get() {
            Some(key) => client.signing(key.clone()),
            None => client,
        }))
    }

    /// The endpoint of a node.
    pub fn of_node(cluster: &Cluster, node: u64) -> anyhow::Result<Admin> {
        Admin::new(&cluster.node(node)?.admin, cluster.secret.as_ref())
    }

    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.send(Method::GET, path, None, QUICK_TIMEOUT).await
    }

    pub async fn post(&self, path: &str, body: Value) -> anyhow::Result<Value> {
        self.send(Method::POST, path, Some(body), SLOW_TIMEOUT).await
    }

    /// Gets a page of text.
    pub async fn text(&self, path: &str) -> anyhow::Result<String> {
        let body = self.answer(Method::GET, path, None, QUICK_TIMEOUT).await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// True if the path answers with success.
    pub async fn answers(&self, path: &str) -> bool {
        self.0.answers(path).await
    }

    /// The cluster as the node sees it.
    pub async fn status(&self) -> anyhow::Result<StatusView> {
        parse_status(&self.get("/admin/status").await?)
    }

    /// Asks for `fail`, `restore` or `evacuate` of a region; answers when it is done.
    pub async fn region(&self, region: &str, verb: &str, body: Value) -> anyhow::Result<Value> {
        self.post(&format!("/admin/region/{region}/{verb}"), body).await
    }

    /// Starts or ends a fault through the routes that need no `allow_faults` and have no deadline.
    pub async fn untimed_fault(&self, kind: &FaultKind, on: bool) -> anyhow::Result<()> {
        let (path, body) = match kind {
            FaultKind::Blackhole => ("/admin/blackhole", json!({ "on": on })),
            FaultKind::Clock { offset_ms } => {
                ("/admin/fault", json!({ "clock_ahead_ms": if on { *offset_ms } else { 0 } }))
            }
            FaultKind::FullDisk => ("/admin/fault", json!({ "disk_full": on })),
            _ => anyhow::bail!("the {kind} fault needs allow_faults = true"),
        };
        self.send(Method::POST, path, Some(body), QUICK_TIMEOUT).await.map(drop)
    }

    /// Of a router: where it sends the traffic.
    pub async fn router_status(&self) -> anyhow::Result<RouterView> {
        let status = match operator_key::get() {
            Some(_) => status_of_metrics(&self.text("/metrics").await?)
                .context("its release does not report its state without the cluster secret")?,
            None => self.get("/admin/router/status").await?,
        };
        let abandoned = list(&status, "regions").filter(|region| region["abandoned"] == true);
        let ejected = list(&status, "nodes").filter(|node| node["ejected"] == true);
        Ok(RouterView {
            ejected: ejected.map(|node| text(node, "endpoint")).collect(),
            region: text(&status, "region"),
            abandoned: abandoned.map(|one| text(one, "name")).collect(),
        })
    }

    /// Of a router: lets it return to a region that it had left.
    pub async fn return_to(&self, region: &str) -> anyhow::Result<()> {
        // Routers accept no access keys. They return by themselves when they see the failback.
        if operator_key::get().is_some() {
            let has_returned =
                self.router_status().await?.abandoned.iter().all(|left| left != region);
            anyhow::ensure!(has_returned, "the router has not returned to {region}");
            return Ok(());
        }
        let body = json!({ "region": region });
        self.send(Method::POST, "/admin/router/return", Some(body), QUICK_TIMEOUT).await.map(|_| ())
    }

    /// Recorded conflicts of a table.
    pub async fn conflicts(&self, table: &str) -> anyhow::Result<Value> {
        self.get(&format!("/admin/conflicts/{table}")).await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
        timeout: Duration,
    ) -> anyhow::Result<Value> {
        let body = self.answer(method, path, body, timeout).await?;
        // Health endpoints may answer in plain text.
        Ok(serde_json::from_slice(&body).unwrap_or(Value::Null))
    }

    async fn answer(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
        timeout: Duration,
    ) -> anyhow::Result<Bytes> {
        let text = body.map(|body| body.to_string()).unwrap_or_default();
        let asked = format!("{method} {}{path}", self.0.url());
        let answer = self.0.call(method, path, Bytes::from(text), timeout).await;
        let answer = answer.with_context(|| asked.clone())?;
        if !answer.status().is_success() {
            let text = String::from_utf8_lossy(answer.body());
            anyhow::bail!("{asked}: {}: {}", answer.status(), text.trim());
        }
        Ok(answer.into_body())
    }
}

/// The admin endpoints of a region's nodes.
pub fn of_region(cluster: &Cluster, region: &str) -> anyhow::Result<Vec<Admin>> {
    let secret = cluster.secret.as_ref();
    cluster.region(region)?.nodes.iter().map(|node| Admin::new(&node.admin, secret)).collect()
}

/// The admin endpoint of the router, if the cluster file names it.
pub fn router(cluster: &Cluster) -> anyhow::Result<Option<Admin>> {
    cluster.router_admin.as_ref().map(|url| Admin::new(url, cluster.secret.as_ref())).transpose()
}

/// The fault routes of all nodes.
pub fn faults(cluster: &Cluster) -> anyhow::Result<FaultClient> {
    let nodes = cluster
        .nodes()
        .map(|(_, node)| Ok((node.id, Arc::new(Admin::of_node(cluster, node.id)?.0))));
    Ok(FaultClient::new(nodes.collect::<anyhow::Result<_>>()?))
}

/// The first error among the responses of several nodes.
pub fn all_accepted(responses: Responses) -> anyhow::Result<()> {
    responses
        .into_iter()
        .try_for_each(|(node, response)| response.map(drop).with_context(|| format!("node {node}")))
}

/// The status from whichever node responds first.
pub async fn any_status(cluster: &Cluster) -> anyhow::Result<StatusView> {
    let status = |node| Box::pin(async move { Admin::of_node(cluster, node)?.status().await });
    Ok(select_ok(cluster.nodes().map(|(_, node)| status(node.id))).await?.0)
}

/// A ready node of another region, preferring those that come first in the cluster file.
pub async fn ready_node_outside(cluster: &Cluster, region: &str) -> anyhow::Result<Admin> {
    for (_, node) in cluster.nodes().filter(|(other, _)| *other != region) {
        let admin = Admin::of_node(cluster, node.id)?;
        if admin.answers("/health/ready").await {
            return Ok(admin);
        }
    }
    anyhow::bail!("no node outside {region} is ready")
}

/// Asks every node, because one that was cut off knows only old states.
pub async fn regions(cluster: &Cluster) -> anyhow::Result<RegionsView> {
    let ask = async |node| Admin::of_node(cluster, node)?.get("/admin/regions").await;
    let responses = join_all(cluster.nodes().map(|(_, node)| ask(node.id))).await;
    let (mut newest, mut auto_fail, mut failure) =
        (BTreeMap::<String, RegionView>::new(), false, None);
    for response in responses {
        let Ok(response) = response.map_err(|error| failure = Some(error)) else { continue };
        // Earlier versions do not report their policy.
        auto_fail |= response["region_failure_policy"] != "manual";
        for region in list(&response, "regions").map(parse_region) {
            if newest.get(&region.name).is_none_or(|known| known.epoch < region.epoch) {
                newest.insert(region.name.clone(), region);
            }
        }
    }
    match failure {
        Some(error) if newest.is_empty() => Err(error),
        _ => Ok(RegionsView { regions: newest.into_values().collect(), auto_fail }),
    }
}

/// The tables of a region, each with the other regions in which it has an active replica.
pub async fn tables(cluster: &Cluster, region: &str) -> anyhow::Result<Vec<(String, Vec<String>)>> {
    let node = cluster.region(region)?.nodes.first().context("a region without nodes")?;
    let response = Admin::of_node(cluster, node.id)?.get("/admin/tables").await?;
    let table = |table: &Value| {
        let active = list(table, "replicas")
            .filter(|one| one["status"] == "Active" && one["region"] != region);
        (text(table, "name"), active.map(|one| text(one, "region")).collect())
    };
    // A global index is stored as a table named TABLE/INDEX.
    let served = list(&response, "tables").filter(|table| table["is_witness"] != true);
    Ok(served.map(table).filter(|(name, _)| !name.contains('/')).collect())
}

/// Partitions of a table in one region with a leader each, asked of the region's nodes in turn.
pub async fn partitions(
    cluster: &Cluster,
    region: &str,
    table: &str,
) -> anyhow::Result<Vec<PartitionView>> {
    let mut last = anyhow::anyhow!("region {region} has no node");
    for admin in of_region(cluster, region)? {
        match admin.status().await {
            Ok(status) => {
                let found: Vec<PartitionView> = status
                    .partitions
                    .into_iter()
                    .filter(|one| one.table == table && one.region == region)
                    .collect();
                if !found.is_empty() {
                    return Ok(found);
                }
                last = anyhow::anyhow!("region {region} knows no partition of table {table}");
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// The stranded writes in an answer of `region failback`.
pub fn stranded(answer: &Value) -> Vec<StrandedWrite> {
    let entries = answer.get("stranded").and_then(Value::as_array);
    entries
        .into_iter()
        .flatten()
        .map(|entry| StrandedWrite {
            table: text(entry, "table"),
            key: entry.get("key").and_then(key_text).unwrap_or_default(),
            outcome: text(entry, "outcome").to_lowercase(),
            written_ms: text(entry, "version").split_once(':').and_then(|(ms, _)| ms.parse().ok()),
            found_ms: entry["found_ms"].as_u64(),
        })
        .collect()
}

/// The partition key's text in whatever shape a key is written: plain, `{"S": …}`, or an item.
pub fn key_text(key: &Value) -> Option<String> {
    match key {
        Value::String(text) => match serde_json::from_str::<Value>(text) {
            Ok(inner @ Value::Object(_)) => key_text(&inner),
            Ok(_) | Err(_) => Some(text.clone()),
        },
        Value::Object(fields) => match (fields.get("S"), fields.get("pk")) {
            (Some(Value::String(text)), _) => Some(text.clone()),
            (_, Some(inner)) => key_text(inner),
            (_, None) => fields.values().find_map(key_text),
        },
        Value::Array(parts) => parts.first().and_then(key_text),
        Value::Null | Value::Bool(_) | Value::Number(_) => None,
    }
}

/// Every string anywhere in a document: which keys a conflict log speaks of, whatever its shape.
pub fn strings(document: &Value, into: &mut Vec<String>) {
    match document {
        Value::String(text) => match serde_json::from_str::<Value>(text) {
            Ok(inner @ Value::Object(_)) => strings(&inner, into),
            Ok(_) | Err(_) => into.push(text.clone()),
        },
        Value::Array(parts) => parts.iter().for_each(|part| strings(part, into)),
        Value::Object(fields) => fields.values().for_each(|field| strings(field, into)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn text(value: &Value, field: &str) -> String {
    match value.get(field) {
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
        None => String::new(),
    }
}

fn list<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value[field].as_array().into_iter().flatten()
}

fn parse_status(answer: &Value) -> anyhow::Result<StatusView> {
    for field in ["regions", "partitions"] {
        anyhow::ensure!(answer[field].is_array(), "the status names no {field}");
    }
    let members = list(answer, "nodes").filter(|node| node["state"] != "Removed");
    let health = list(answer, "health").filter_map(|region| RegionHealth::deserialize(region).ok());
    Ok(StatusView {
        health: health.flat_map(|region| region.nodes).collect(),
        cluster_id: answer["cluster_id"].as_str().map(str::to_owned),
        node: answer["node"].as_u64(),
        nodes: members.filter_map(parse_member).collect(),
        regions: list(answer, "regions").map(parse_region).collect(),
        partitions: list(answer, "partitions")
            .map(parse_partition)
            .collect::<anyhow::Result<_>>()?,
    })
}

fn parse_region(value: &Value) -> RegionView {
    RegionView {
        name: text(value, "name"),
        state: text(value, "state"),
        epoch: value["epoch"].as_u64().unwrap_or(0),
    }
}

fn parse_member(value: &Value) -> Option<MemberView> {
    let (is_alive, wrong_clock, state) =
        (value["alive"] == true, value["wrong_clock"] == true, text(value, "state"));
    let problems = [
        (state != "Active", format!("is {state}")),
        (!is_alive, "does not respond".to_owned()),
        (wrong_clock, "has a wrong clock".to_owned()),
        (value["short_of_disk"] == true, "is short of disk space".to_owned()),
    ];
    Some(MemberView {
        location: Location {
            node: value["id"].as_u64()?,
            region: text(value, "region"),
            zone: text(value, "zone"),
        },
        is_alive,
        wrong_clock,
        problem: problems.into_iter().find(|(applies, _)| *applies).map(|(_, problem)| problem),
    })
}

fn parse_partition(value: &Value) -> anyhow::Result<PartitionView> {
    let replicas = value.get("replicas").and_then(Value::as_array);
    Ok(PartitionView {
        table: text(value, "table"),
        partition: value
            .get("partition")
            .and_then(Value::as_u64)
            .with_context(|| format!("a partition without number: {value}"))?,
        region: text(value, "region"),
        leader: value.get("leader").and_then(Value::as_u64),
        replicas: replicas.into_iter().flatten().filter_map(Value::as_u64).collect(),
        is_available: if value["asleep"] == true {
            value["has_majority"] != false
        } else {
            !value["leader"].is_null()
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_is_read() {
        let answer = json!({"cluster_id":"c","regions":[{"name":"r","state":"Active","epoch":3}],
            "nodes":[],"partitions":[{"table":"t","partition":2,"region":"r","leader":null,
            "replicas":[1,2,3],"applied":7}]});
        let status = parse_status(&answer).unwrap();
        assert_eq!(status.regions[0].state, "Active");
        assert_eq!(status.partitions[0].replicas, vec![1, 2, 3]);
        assert_eq!(status.partitions[0].leader, None);
        assert!(parse_status(&json!({})).is_err());
    }

    #[test]
    fn stranded_writes_are_read_in_every_shape_of_key() {
        let answer = json!({"stranded":[
            {"table":"t","key":"a","version":"1","outcome":"merged"},
            {"table":"t","key":{"pk":{"S":"b"}},"version":1,"outcome":"Overwritten"},
            {"table":"t","key":"{\"pk\":{\"S\":\"c\"}}","version":1,"outcome":"merged"}]});
        let listed = stranded(&answer);
        let keys: Vec<&str> = listed.iter().map(|one| one.key.as_str()).collect();
        assert_eq!(keys, vec!["a", "b", "c"]);
        assert_eq!(listed[1].outcome, "overwritten");
        assert!(stranded(&json!({"region":"r"})).is_empty());
    }

    #[test]
    fn every_string_of_a_document_is_found() {
        let mut found = Vec::new();
        let document = json!({"a":["x",{"b":"y"}],"c":"{\"pk\":{\"S\":\"z\"}}","d":1});
        strings(&document, &mut found);
        assert_eq!(found, vec!["x", "y", "z"]);
    }
}
