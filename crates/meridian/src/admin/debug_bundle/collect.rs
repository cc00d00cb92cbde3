//! Requests the files of a debug bundle from all nodes and routers concurrently.
//!
//! # Invariants
//!
//! - Only the routes listed here are requested. None of them returns items, their keys or identities.
//! - The error texts of tasks are dropped, also from the status, because they can quote a key command, an object
//!   store's response or an item.
//! - The cluster secret is not sent in clear text to an address that the user did not name.
//!
//! Tested below and by `tests/operations/cluster/test_debug_bundle.py`.

use super::Entry;
use crate::admin::ask::Cluster;
use futures_util::future::join_all;
use meridian_admin::Body;
use meridian_admin::client::{AdminClient, CallError};
use meridian_admin::types::ClusterStatus;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for each request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The name of a file in a server's directory, and the route that returns its content.
type Route = (&'static str, &'static str);

const STATUS: Route = ("status.json", "/admin/status");
const REGIONS: Route = ("regions.json", "/admin/regions");
const TASKS: Route = ("tasks.json", "/admin/tasks");
const CONFIG: Route = ("config.json", "/admin/config");
const METRICS: Route = ("metrics.txt", "/metrics");
const NODE_ROUTES: &[Route] = &[
    STATUS,
    REGIONS,
    TASKS,
    CONFIG,
    METRICS,
    ("tables.json", "/admin/tables"),
    ("objectives.json", "/admin/objectives"),
    ("lag.json", "/admin/lag"),
    ("faults.json", "/admin/faults"),
];
const ROUTER_ROUTES: &[Route] = &[("status.json", "/admin/router/status"), CONFIG, METRICS];

/// The text fields of `/admin/tasks` that are names.
const TASK_NAMES: [&str; 3] = ["task", "about", "table"];

/// The responses of one node or router.
pub(super) struct Server {
    /// The name of the server's directory in the bundle.
    name: String,
    admin: String,
    /// The content of each file, or the reason why it is missing. The metrics are one string.
    files: Vec<(Route, Result<Value, String>)>,
}

impl Server {
    async fn query(cluster: &Cluster, admin: &str, routes: &[Route]) -> Server {
        let client = cluster.client(admin, REQUEST_TIMEOUT);
        let files = routes.iter().map(async |route| (*route, fetch(&client, *route).await));
        Server { name: String::new(), admin: client.url(), files: join_all(files).await }
    }

    fn file(&self, route: Route) -> &Value {
        let found = self.files.iter().find(|(queried, _)| *queried == route);
        found.and_then(|(_, content)| content.as_ref().ok()).unwrap_or(&Value::Null)
    }

    fn status(&self) -> Option<ClusterStatus> {
        ClusterStatus::from_json(self.file(STATUS)).ok()
    }

    /// Whether the server returned more than the metrics, which need no credentials.
    pub fn has_admin_response(&self) -> bool {
        self.files.iter().any(|(route, content)| *route != METRICS && content.is_ok())
    }

    pub fn row(&self) -> Value {
        let version =
            [CONFIG, REGIONS].into_iter().find_map(|one| self.file(one)["version"].as_str());
        let files = self.files.iter().filter(|(_, content)| content.is_ok()).count();
        json!({"server": self.name, "admin": self.admin, "version": version, "files": files})
    }

    /// One row for each reason why files are missing.
    pub fn missing(&self) -> Vec<Value> {
        let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for ((file, _), content) in &self.files {
            if let Err(reason) = content {
                by_reason.entry(reason).or_default().push(file);
            }
        }
        let row = |(reason, files)| json!({"server": self.name, "files": files, "reason": reason});
        by_reason.into_iter().map(row).collect()
    }

    pub fn into_entries(self) -> impl Iterator<Item = Entry> {
        self.files.into_iter().filter_map(move |((file, _), content)| {
            let bytes = match content.ok()? {
                Value::String(text) => text.into_bytes(),
                value => pretty_json(&value),
            };
            Some((format!("{}/{file}", self.name), bytes))
        })
    }
}

pub(super) fn pretty_json(value: &Value) -> Vec<u8> {
    format!("{value:#}\n").into_bytes()
}

/// Collects the files of all servers. The result lists the nodes before the routers.
pub(super) async fn query_servers(cluster: &Cluster) -> Vec<Server> {
    let routers = (1..).zip(cluster.routers()).map(async |(number, admin)| Server {
        name: format!("router-{number}"),
        ..Server::query(cluster, admin, ROUTER_ROUTES).await
    });
    let (mut servers, routers) = tokio::join!(query_nodes(cluster), join_all(routers));
    servers.extend(routers);
    servers
}

/// The nodes that the command line names, and the other members that those nodes know.
async fn query_nodes(cluster: &Cluster) -> Vec<Server> {
    let named = cluster.named_nodes();
    let queried =
        join_all(named.iter().map(|(_, url)| Server::query(cluster, url, NODE_ROUTES))).await;
    let mut others = members(cluster, &queried);
    let mut nodes: Vec<Server> = Vec::new();
    for (number, ((listed, _), server)) in (1..).zip(named.into_iter().zip(queried)) {
        let by_address = others.iter().find(|(_, url)| **url == server.admin).map(|(id, _)| *id);
        let id = server.status().map(|status| status.node).or(listed).or(by_address);
        others.retain(|other, _| Some(*other) != id);
        let name = id.map(|id| format!("node-{id}"));
        let name = name.filter(|name| nodes.iter().all(|node| node.name != *name));
        nodes.push(Server { name: name.unwrap_or_else(|| format!("endpoint-{number}")), ..server });
    }
    let others = others.into_iter().map(async |(id, admin)| {
        let name = format!("node-{id}");
        if cluster.protects_secret(&admin) {
            return Server { name, ..Server::query(cluster, &admin, NODE_ROUTES).await };
        }
        let reason = "not queried without TLS or an access key; name it with --endpoint";
        let files = NODE_ROUTES.iter().map(|route| (*route, Err(reason.to_owned()))).collect();
        Server { name, admin, files }
    });
    nodes.extend(join_all(others).await);
    nodes
}

/// The admin URL of each member that any of these nodes lists, by id.
fn members(cluster: &Cluster, nodes: &[Server]) -> BTreeMap<u64, String> {
    let mut members = BTreeMap::new();
    for node in nodes {
        let scheme = if node.admin.starts_with("https://") { "https" } else { "http" };
        for member in node.status().unwrap_or_default().nodes {
            if member.is_member() && cluster.includes(&member.region) {
                members.insert(member.id, format!("{scheme}://{}", member.admin));
            }
        }
    }
    members
}

async fn fetch(client: &AdminClient, route: Route) -> Result<Value, String> {
    let mut content = if route == METRICS {
        metrics(client).await?
    } else {
        client.get(route.1).await.map_err(reason)?
    };
    if route == TASKS {
        omit_error_texts(&mut content);
    } else if route == STATUS {
        omit_error_fields(&mut content);
    }
    Ok(content)
}

async fn metrics(client: &AdminClient) -> Result<Value, String> {
    let get = Default::default();
    match client.call(get, METRICS.1, Default::default(), REQUEST_TIMEOUT).await {
        Ok(page) if page.status().is_success() => Ok(json!(String::from_utf8_lossy(page.body()))),
        Ok(page) => Err(format!("the response has the status {}", page.status())),
        Err(_) => Err(format!("{} does not respond", client.address())),
    }
}

fn reason(error: CallError) -> String {
    format!("{:#}", anyhow::Error::new(error))
}

pub(super) fn without_error_texts(status: ClusterStatus) -> anyhow::Result<ClusterStatus> {
    let mut json = status.to_json();
    omit_error_fields(&mut json);
    Ok(ClusterStatus::from_json(&json)?)
}

/// Replaces the texts of the fields whose names end in `error`.
fn omit_error_fields(value: &mut Value) {
    match value {
        Value::Array(list) => list.iter_mut().for_each(omit_error_fields),
        Value::Object(fields) => fields.iter_mut().for_each(|(name, value)| {
            if name.ends_with("error") { omit_error_texts(value) } else { omit_error_fields(value) }
        }),
        _ => {}
    }
}

/// Replaces every text that is not known to be a name, including those that a later version adds.
fn omit_error_texts(value: &mut Value) {
    match value {
        Value::String(text) => *text = "<omitted>".to_owned(),
        Value::Array(list) => list.iter_mut().for_each(omit_error_texts),
        Value::Object(fields) => fields
            .iter_mut()
            .filter(|(name, _)| !TASK_NAMES.contains(&name.as_str()))
            .for_each(|(_, value)| omit_error_texts(value)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_keep_their_names_and_counts_but_no_error_text() {
        let tasks = |text: &str| {
            json!({
                "failing": [{"task": "archive", "about": "", "table": "t", "failures": 3, "error": text}],
                "tasks": [{"task": "a", "last_error": text, "new": [text]}, {"task": "b", "last_error": null}],
            })
        };
        let mut response = tasks("`vault read -token SECRET` failed");
        omit_error_texts(&mut response);
        assert_eq!(response, tasks("<omitted>"));
    }
}
