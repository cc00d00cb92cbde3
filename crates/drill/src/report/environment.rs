//! The environment in which a report was measured: date, versions, topology and round trips.
//!
//! # Invariants
//!
//! - Everything but the list of nodes is what the nodes report. Nothing has a default.
//!
//! Tested below.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use meridian_admin::calls;
use meridian_admin::types::{ClusterStatus, NodeStatus, Regions};
use meridian_client::cluster_file::Cluster;
use serde::Serialize;
use tokio::task::JoinSet;

use super::figures::{count_of, duration};
use crate::cluster::admin::Admin;
use crate::measure::rpo_rto::percentile;

/// The state of the cluster at the start of the measurement.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Environment {
    /// RFC 3339, in UTC.
    pub date: String,
    /// The version of the binary that ran the measurement.
    version: &'static str,
    /// Whether that binary has debug assertions, which distort its figures.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    quick_build: bool,
    /// The report shows it beside the name of the cluster.
    #[serde(skip)]
    pub cluster_id: Option<String>,
    nodes: Vec<Node>,
    round_trips: Vec<RoundTrip>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Node {
    id: u64,
    region: String,
    zone: Option<String>,
    version: Option<String>,
}

/// The median of what the nodes of two regions measure to each other.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct RoundTrip {
    between: [String; 2],
    ms: f64,
}

/// A node's responses to `/admin/regions` and `/admin/status`. A missing response has its default value.
type Responses = (Regions, ClusterStatus);

impl Default for Environment {
    /// The present date and this binary, without a cluster.
    fn default() -> Environment {
        Environment {
            date: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            version: env!("CARGO_PKG_VERSION"),
            quick_build: cfg!(debug_assertions),
            cluster_id: None,
            nodes: Vec::new(),
            round_trips: Vec::new(),
        }
    }
}

impl Environment {
    /// Queries all nodes concurrently. What no node reports remains unknown.
    pub async fn survey(cluster: &Cluster) -> Environment {
        let mut queries = JoinSet::new();
        for (_, node) in cluster.nodes() {
            let id = node.id;
            let Ok(admin) = Admin::of_node(cluster, node.id) else { continue };
            queries.spawn(async move {
                let regions = calls::regions();
                let status = calls::status();
                let (regions, status) = tokio::join!(admin.send(&regions), admin.send(&status));
                (id, (regions.unwrap_or_default(), status.unwrap_or_default()))
            });
        }
        Environment::of(cluster, &queries.join_all().await.into_iter().collect())
    }

    fn of(cluster: &Cluster, responses: &BTreeMap<u64, Responses>) -> Environment {
        let known: Vec<&NodeStatus> =
            responses.values().flat_map(|response| &response.1.nodes).collect();
        let cluster_id = responses.values().find_map(|response| response.1.cluster_id.clone());
        let mut environment = Environment { cluster_id, ..Environment::default() };
        let mut measured: BTreeMap<[String; 2], Vec<f64>> = BTreeMap::new();
        for (region, node) in cluster.nodes() {
            let regions = responses.get(&node.id).map(|response| &response.0);
            let zone =
                known.iter().find(|status| status.id == node.id).map(|status| status.zone.clone());
            environment.nodes.push(Node {
                id: node.id,
                region: region.to_owned(),
                zone,
                version: regions.and_then(|regions| regions.version.clone()),
            });
            for peer in regions.iter().flat_map(|regions| &regions.regions) {
                let name = peer.name.as_str();
                if let Some(ms) = peer.round_trip_ms.filter(|_| name != region) {
                    let between = [region.min(name), region.max(name)].map(str::to_owned);
                    measured.entry(between).or_default().push(ms);
                }
            }
        }
        let medians = measured.into_iter().filter_map(|(between, values)| {
            Some(RoundTrip { between, ms: percentile(&values, 50.0)? })
        });
        environment.round_trips = medians.collect();
        environment
    }

    fn regions(&self) -> Vec<&str> {
        let mut regions: Vec<&str> = self.nodes.iter().map(|node| node.region.as_str()).collect();
        regions.dedup();
        regions
    }

    /// The releases that the nodes have reported.
    pub(super) fn node_versions(&self) -> Option<String> {
        let all: BTreeSet<&str> =
            self.nodes.iter().filter_map(|node| node.version.as_deref()).collect();
        (!all.is_empty()).then(|| Vec::from_iter(all).join(", "))
    }

    /// The median round trip between regions: 0 with one region, absent if it was not measured.
    pub fn latency_ms(&self) -> Option<u64> {
        if self.regions().len() == 1 {
            return Some(0);
        }
        let all: Vec<f64> = self.round_trips.iter().map(|trip| trip.ms).collect();
        percentile(&all, 50.0).map(|ms| ms.round() as u64)
    }

    /// The topology and the round trip in a few words.
    pub(super) fn summary(&self) -> Option<String> {
        let nodes = count_of(self.nodes.len() as u64, "node");
        match (self.regions().len(), self.latency_ms()) {
            (0, _) => None,
            (1, _) => Some(format!("{nodes} in 1 region")),
            (regions, Some(ms)) => {
                Some(format!("{nodes} in {regions} regions, measured round trip {ms} ms"))
            }
            (regions, None) => {
                Some(format!("{nodes} in {regions} regions, round trip not measured"))
            }
        }
    }

    /// All fields, as pairs of a label and a value.
    pub(super) fn lines(&self) -> Vec<(String, String)> {
        let build = if self.quick_build { " (quick build)" } else { "" };
        let mut lines = vec![
            ("date".to_owned(), self.date.clone()),
            ("measured by".to_owned(), format!("meridian {}{build}", self.version)),
        ];
        for region in self.regions() {
            let nodes = || self.nodes.iter().filter(|node| node.region == region);
            let distinct = |of: fn(&Node) -> Option<&str>| {
                let all: BTreeSet<&str> =
                    nodes().map(|node| of(node).unwrap_or("unknown")).collect();
                all.into_iter().collect::<Vec<_>>().join(", ")
            };
            let ids: Vec<String> = nodes().map(|node| node.id.to_string()).collect();
            let zones = distinct(|node| node.zone.as_deref());
            let versions = distinct(|node| node.version.as_deref());
            let text = format!(
                "{} ({} {}); zone {zones}; version {versions}",
                count_of(ids.len() as u64, "node"),
                if ids.len() == 1 { "id" } else { "ids" },
                ids.join(", ")
            );
            lines.push((format!("region {region}"), text));
        }
        let regions = self.regions();
        for (index, from) in regions.iter().enumerate() {
            for to in regions.iter().skip(index + 1) {
                let between = [*from.min(to), *from.max(to)];
                let found = self.round_trips.iter().find(|trip| trip.between == between);
                let text = found.map_or("not measured".to_owned(), |trip| duration(trip.ms));
                lines.push(("round trip".to_owned(), format!("{from} to {to}: {text}")));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use meridian_admin::types::Region;
    use serde_json::json;

    use super::*;

    fn cluster(regions: &[&str]) -> Cluster {
        let regions = (1..).zip(regions).map(|(id, name)| {
            json!({"name": name, "endpoints": [], "nodes": [{"id": id, "endpoint": "", "admin": ""}]})
        });
        let file = json!({"router": "", "regions": regions.collect::<Vec<_>>()});
        Cluster::parse_validated(&file.to_string()).unwrap()
    }

    #[test]
    fn only_what_the_nodes_report_is_stated() {
        let peer = |name: &str, round_trip_ms| Region {
            name: name.into(),
            round_trip_ms,
            ..Default::default()
        };
        let regions = vec![peer("us", Some(0.2)), peer("eu", Some(81.6)), peer("ap", None)];
        let new = Regions { version: Some("9.9.9".into()), regions, ..Default::default() };
        let old =
            Regions { regions: vec![peer("us", None), peer("ap", None)], ..Default::default() };
        let nodes = vec![NodeStatus { id: 1, zone: "a".into(), ..Default::default() }];
        let status = ClusterStatus { nodes, ..Default::default() };
        let responses = BTreeMap::from([(1, (new, status)), (2, (old, ClusterStatus::default()))]);
        let environment = Environment::of(&cluster(&["us", "eu", "ap"]), &responses);
        assert_eq!(environment.latency_ms(), Some(82));
        let lines: Vec<String> = environment.lines().into_iter().map(|line| line.1).collect();
        assert_eq!(lines[2], "1 node (id 1); zone a; version 9.9.9");
        assert_eq!(lines[3], "1 node (id 2); zone unknown; version unknown");
        assert_eq!(lines[5..7], ["us to eu: 82 ms", "us to ap: not measured"]);
    }

    #[test]
    fn the_round_trip_has_no_default() {
        let silent = |regions| Environment::of(&cluster(regions), &BTreeMap::new()).latency_ms();
        assert_eq!((silent(&["us", "eu"]), silent(&["us"])), (None, Some(0)));
        assert_eq!(Environment::default().latency_ms(), None);
    }
}
