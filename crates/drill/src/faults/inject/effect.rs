//! Checks from outside that a fault took effect. A node's report that it started the fault is not
//! enough.
//!
//! # Invariants
//!
//! - A fault counts as effective on a node only if a probe observed its symptom. An inconclusive probe also counts,
//!   but only in a scenario with several faults, where one fault can disturb the probes of another.
//!
//! Tested by `rehearsal.rs`, and for each kind by `tests/operations/drills/test_scenarios.py`.

use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::{join, join_all, try_join_all};
use meridian_admin::fault::{FaultKind, Traffic};
use meridian_client::cluster_file::Cluster;
use serde_json::json;
use tokio::time::Instant;

use crate::cluster::admin::{Admin, MemberView};
use crate::scenario::{Action, Step};
use crate::trials::context::TrialContext;
use meridian_client::dynamo::{Client, Operation, Outcome};

const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// A write that another region does not show after this time is not being replicated.
const REPLICATION_TIME: Duration = Duration::from_millis(1500);
/// A control command that takes longer has not reached its group.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(2);
/// A sync that has been pending for this long is hung.
const HUNG_SYNC_MS_MIN: u64 = 1_000;
/// Nodes tolerate smaller clock offsets, which therefore have no symptom.
const CLOCK_OFFSET_MS_MIN: u64 = 1_000;
/// Even an idle link carries a keepalive within this time.
const KEEPALIVE_TIME: Duration = Duration::from_millis(700);
const LIMITED_BYTES_METRIC: &str = "meridian_fault_limited_bytes_total";

/// Probes the nodes until each shows the symptom of the fault, for at most `timeout`. Returns those that never did.
pub(super) async fn unaffected_nodes(
    context: &TrialContext,
    kind: &FaultKind,
    nodes: &[u64],
    timeout: Duration,
) -> anyhow::Result<Vec<u64>> {
    let cluster = context.cluster()?;
    let deadline = Instant::now() + timeout;
    let is_fault = |step: &&Step| matches!(step.action, Action::Fault { .. });
    let may_overlap =
        context.scenario.variants.iter().any(|steps| steps.iter().filter(is_fault).count() > 1);
    let watch = async |node: &u64| {
        let probe = Probe { cluster: &cluster, table: &context.table, node: *node, targets: nodes };
        let mut last = None;
        while last != Some(true) {
            let Ok(seen) = tokio::time::timeout_at(deadline, probe.symptom(kind)).await else {
                break;
            };
            last = seen?;
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        anyhow::Ok((!last.unwrap_or(may_overlap)).then_some(*node))
    };
    Ok(try_join_all(nodes.iter().map(watch)).await?.into_iter().flatten().collect())
}

/// The time of a call over a connection that an earlier call has opened; `None` if one fails.
async fn round_trip(call: impl AsyncFn() -> bool) -> Option<Duration> {
    let is_connected = call().await;
    let began = Instant::now();
    (is_connected && call().await).then(|| began.elapsed())
}

struct Probe<'a> {
    cluster: &'a Cluster,
    table: &'a str,
    node: u64,
    /// All nodes that the fault hits.
    targets: &'a [u64],
}

impl Probe<'_> {
    /// Whether the node shows the symptom, or `None` if the probe is inconclusive.
    async fn symptom(&self, kind: &FaultKind) -> anyhow::Result<Option<bool>> {
        let endpoint = &self.cluster.node(self.node)?.endpoint;
        let describe = json!({ "TableName": self.table });
        Ok(match kind {
            FaultKind::Crash | FaultKind::Blackhole => {
                Some(match Client::new(endpoint)?.call(Operation::DescribeTable, &describe).await {
                    Outcome::Ok(_) | Outcome::Failed { .. } => false,
                    Outcome::NotSent(_) | Outcome::Unknown(_) => true,
                })
            }
            FaultKind::Delay { delay_ms } => {
                let delay = Duration::from_millis(*delay_ms);
                let client = Client::with_timeout(endpoint, delay * 4 + CONTROL_TIMEOUT)?;
                let admin = Admin::of_node(self.cluster, self.node)?;
                let describe = async || {
                    matches!(client.call(Operation::DescribeTable, &describe).await, Outcome::Ok(_))
                };
                // The admin port is never delayed.
                let (delayed, usual) = join(
                    round_trip(describe),
                    round_trip(async || admin.get_succeeds("/health/live").await),
                )
                .await;
                delayed.zip(usual).map(|(delayed, usual)| delayed >= usual + delay / 2)
            }
            // Its region group has no peer to lose, so there is no symptom.
            FaultKind::Isolate { traffic: Traffic::Control } if self.is_alone_in_region() => {
                Some(true)
            }
            FaultKind::Isolate { traffic: Traffic::Control } => {
                // This update has no effect, but must still be committed by a control group.
                let update = json!({ "TableName": self.table, "DeletionProtectionEnabled": false });
                let outcome = Client::with_timeout(endpoint, CONTROL_TIMEOUT)?
                    .call(Operation::UpdateTable, &update)
                    .await;
                Some(!matches!(outcome, Outcome::Ok(_)))
            }
            FaultKind::Isolate { .. } => self.is_cut_off(None).await,
            FaultKind::Cut { peer_region } => self.is_cut_off(Some(peer_region.as_str())).await,
            FaultKind::Bandwidth { .. } => {
                let before = self.limited_bytes().await;
                tokio::time::sleep(KEEPALIVE_TIME).await;
                before.zip(self.limited_bytes().await).map(|(before, after)| after > before)
            }
            FaultKind::PauseReplication { .. } => self.is_unreplicated(endpoint).await?,
            FaultKind::Clock { offset_ms } if offset_ms.unsigned_abs() < CLOCK_OFFSET_MS_MIN => {
                Some(true)
            }
            FaultKind::Clock { .. } => {
                self.member(self.node, self.node).await.map(|node_status| node_status.wrong_clock)
            }
            FaultKind::SlowDisk { delay_ms, hang } => {
                let status = Admin::of_node(self.cluster, self.node)?.status().await.ok();
                let node_status = status.and_then(|status| {
                    status.health.into_iter().find(|health| health.node == self.node)
                });
                node_status.map(|node_status| {
                    node_status.sync_ms >= if *hang { HUNG_SYNC_MS_MIN } else { *delay_ms }
                })
            }
            FaultKind::FullDisk => {
                let is_ready =
                    Admin::of_node(self.cluster, self.node)?.get_succeeds("/health/ready").await;
                let node_status = self.member(self.node, self.node).await;
                Some(
                    !is_ready
                        || node_status.is_none_or(|node_status| node_status.problem.is_some()),
                )
            }
        })
    }

    fn is_alone_in_region(&self) -> bool {
        self.cluster
            .regions
            .iter()
            .any(|region| matches!(&region.nodes[..], [only] if only.id == self.node))
    }

    /// What `observer` reports about `node`.
    async fn member(&self, observer: u64, node: u64) -> Option<MemberView> {
        let status = Admin::of_node(self.cluster, observer).ok()?.status().await.ok()?;
        status.nodes.into_iter().find(|member| member.location.node == node)
    }

    /// The bytes that the node's connections have carried under a limit.
    async fn limited_bytes(&self) -> Option<f64> {
        let page = Admin::of_node(self.cluster, self.node).ok()?.text("/metrics").await.ok()?;
        let mut values = page.lines().filter_map(|line| line.strip_prefix(LIMITED_BYTES_METRIC));
        Some(values.find_map(|value| value.trim().parse::<f64>().ok()).unwrap_or(0.0))
    }

    /// Whether the node has lost contact, in either direction, with a node outside the fault's target. If `region` is
    /// given, the other node is chosen from that region.
    async fn is_cut_off(&self, region: Option<&str>) -> Option<bool> {
        let (_, outside) = self.cluster.nodes().find(|(name, other)| {
            !self.targets.contains(&other.id) && region.is_none_or(|region| region == *name)
        })?;
        let (inward, outward) =
            join(self.member(self.node, outside.id), self.member(outside.id, self.node)).await;
        let alive = [inward, outward].map(|member| member.map(|member| member.is_alive));
        if alive.contains(&Some(false)) {
            Some(true)
        } else {
            (!alive.contains(&None)).then_some(false)
        }
    }

    /// Whether a write through the node stays out of the other regions.
    async fn is_unreplicated(&self, endpoint: &str) -> anyhow::Result<Option<bool>> {
        let key = json!({ "pk": { "S": format!("probe-{:x}", rand::random::<u64>()) } });
        let written = Client::new(endpoint)?
            .call(Operation::PutItem, &json!({ "TableName": self.table, "Item": key }))
            .await;
        if !matches!(written, Outcome::Ok(_)) {
            return Ok(None);
        }
        tokio::time::sleep(REPLICATION_TIME).await;
        let (region, _) = self
            .cluster
            .nodes()
            .find(|(_, node)| node.id == self.node)
            .context("the node is not in the cluster file")?;
        let others =
            self.cluster.others(region).into_iter().flat_map(|other| other.endpoints.first());
        let clients: Vec<Client> = others.map(|url| Client::new(url)).collect::<Result<_, _>>()?;
        let get = json!({ "TableName": self.table, "Key": key });
        let reads =
            join_all(clients.iter().map(|client| client.call(Operation::GetItem, &get))).await;
        Ok(Some(
            !reads
                .iter()
                .any(|read| matches!(read, Outcome::Ok(found) if found.get("Item").is_some())),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn control_isolation_is_not_probed_in_a_region_of_one_node() {
        // A probe fails, because the endpoint is not a URL.
        let node = |id| json!({ "id": id, "endpoint": "not a URL", "admin": "" });
        let region = |name, nodes| json!({ "name": name, "endpoints": [], "nodes": nodes });
        let regions = [region("a", vec![node(1)]), region("b", vec![node(2), node(3)])];
        let cluster = serde_json::from_value(json!({ "router": "", "regions": regions })).unwrap();
        let kind = FaultKind::Isolate { traffic: Traffic::Control };
        for (node, expected) in [(1, Some(true)), (2, None)] {
            let probe = Probe { cluster: &cluster, table: "t", node, targets: &[node] };
            assert_eq!(probe.symptom(&kind).await.ok().flatten(), expected);
        }
    }
}
