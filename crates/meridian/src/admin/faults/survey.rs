//! Finds every node of a cluster and reads its faults.
//!
//! # Invariants
//!
//! - A node counts as reached only if it responds with the expected id, so no request goes to the wrong node.
//!
//! Tested below and by `tests/faults.rs`.

use super::REOPEN_BACKOFF;
use crate::admin::ask::Cluster;
use meridian_admin::calls;
use meridian_admin::client::{AdminClient, CallError, FaultClient};
use meridian_admin::fault::{ActiveFault, Member, NodeFaults};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Longest wait for a node's response.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for closed admin ports. Short, because a node that is down delays the command by this much.
const CLOSED_TIMEOUT: Duration = Duration::from_secs(2);

/// The faults of all nodes at one moment.
#[derive(Default)]
pub struct Survey {
    /// The members of the cluster; empty if no node returned them.
    pub members: Vec<Member>,
    pub reached: BTreeMap<u64, NodeFaults>,
    pub unreached: Vec<Unreached>,
    clients: Vec<(u64, Arc<AdminClient>)>,
}

/// A node whose faults are unknown.
pub struct Unreached {
    /// None for an `--endpoint` that is not known to be a particular node.
    pub node: Option<u64>,
    pub admin: String,
    pub reason: String,
    /// Whether the node refused or dropped the connection.
    is_closed: bool,
}

impl Unreached {
    pub fn describe(&self) -> String {
        let name = self.node.map_or_else(|| self.admin.clone(), |node| format!("node {node}"));
        format!("{name}: {}", self.reason)
    }
}

/// Whether a request failed as it does while a process re-executes itself: the connection is refused, or dropped
/// before or after the request is written.
pub(super) fn is_closed(response: &Result<NodeFaults, CallError>) -> bool {
    match response {
        Err(CallError::Unreachable { source, .. }) => source.kind() != ErrorKind::TimedOut,
        other => matches!(other, Err(CallError::Broken { .. })),
    }
}

impl Survey {
    /// Queries the nodes that the command line names, and then the other members that those nodes list.
    pub async fn take(cluster: &Cluster) -> Survey {
        let mut survey = Survey::default();
        survey.query(cluster, cluster.named_nodes(), TIMEOUT).await;
        let others = survey.discover(cluster).await;
        survey.query(cluster, others, TIMEOUT).await;
        survey
    }

    /// Like [`Survey::take`], for `admin status`, which must be quick, and must not send the cluster secret in clear
    /// text to an address that the user did not name.
    pub async fn for_status(cluster: &Cluster) -> Survey {
        let mut survey = Survey::default();
        let named = cluster.named_nodes();
        // The command waits for its only endpoint anyway.
        let timeout = if named.len() == 1 { TIMEOUT } else { STATUS_TIMEOUT };
        survey.query(cluster, named, timeout).await;
        let others = survey.discover(cluster).await.into_iter();
        let (safe, exposed): (Vec<_>, Vec<_>) =
            others.partition(|(_, url)| cluster.protects_secret(url));
        survey.query(cluster, safe, STATUS_TIMEOUT).await;
        for (node, admin) in exposed {
            let reason =
                "not queried without TLS or an access key; name it with --endpoint".to_owned();
            survey.unreached.push(Unreached { node, admin, reason, is_closed: false });
        }
        survey
    }

    /// Queries those of the nodes at these URLs that were not reached, with the full timeout.
    pub async fn retry(&mut self, cluster: &Cluster, admin: &[String]) {
        let missed = self.unreached.extract_if(.., |one| admin.contains(&one.admin));
        let missed = missed.map(|one| (one.node, one.admin)).collect();
        self.query(cluster, missed, TIMEOUT).await;
    }

    /// Briefly retries the nodes whose admin ports were closed, because they may be re-executing for an injected crash.
    pub async fn retry_closed(&mut self, cluster: &Cluster) {
        let deadline = Instant::now() + CLOSED_TIMEOUT;
        while self.unreached.iter().any(|one| one.is_closed) && Instant::now() < deadline {
            tokio::time::sleep(REOPEN_BACKOFF).await;
            let closed = self.unreached.extract_if(.., |one| one.is_closed);
            let closed = closed.map(|one| (one.node, one.admin)).collect();
            self.query(cluster, closed, TIMEOUT).await;
            if self.members.is_empty() {
                let others = self.discover(cluster).await;
                self.query(cluster, others, TIMEOUT).await;
            }
        }
    }

    /// Reads the members, and returns those that have not been queried.
    async fn discover(&mut self, cluster: &Cluster) -> Vec<(Option<u64>, String)> {
        let Some((members, scheme)) = self.read_members().await else { return Vec::new() };
        self.members = members;
        let url = |member: &Member| format!("{scheme}://{}", member.admin);
        // An endpoint that did not respond may be the address of a member.
        for unreached in self.unreached.iter_mut().filter(|one| one.node.is_none()) {
            let member = self.members.iter().find(|member| unreached.admin == url(member));
            unreached.node = member.map(|member| member.location.node);
        }
        let others = self.members.iter().filter(|Member { location, .. }| {
            cluster.includes(&location.region)
                && !self.reached.contains_key(&location.node)
                && self.unreached.iter().all(|one| one.node != Some(location.node))
        });
        others.map(|one| (Some(one.location.node), url(one))).collect()
    }

    /// A client for the nodes that were reached.
    pub fn client(&self) -> FaultClient {
        FaultClient::new(self.clients.clone())
    }

    /// Each fault once, with the nodes that have it and its longest remaining time.
    pub fn faults(&self) -> Vec<(ActiveFault, Vec<u64>)> {
        let mut faults: Vec<(ActiveFault, Vec<u64>)> = Vec::new();
        for (node, listed) in &self.reached {
            for active in &listed.faults {
                match faults.iter_mut().find(|(known, _)| known.fault == active.fault) {
                    Some((known, nodes)) => {
                        known.remaining_ms = known.remaining_ms.max(active.remaining_ms);
                        nodes.push(*node);
                    }
                    None => faults.push((active.clone(), vec![*node])),
                }
            }
        }
        faults
    }

    pub fn unreached_json(&self) -> Vec<Value> {
        let row =
            |one: &Unreached| json!({"node": one.node, "admin": one.admin, "error": one.reason});
        self.unreached.iter().map(row).collect()
    }

    async fn query(
        &mut self,
        cluster: &Cluster,
        nodes: Vec<(Option<u64>, String)>,
        timeout: Duration,
    ) {
        let clients = nodes.iter().map(|(_, url)| Arc::new(cluster.client(url, timeout)));
        let clients: Vec<(u64, Arc<AdminClient>)> = (0..).zip(clients).collect();
        let responses = FaultClient::new(clients.clone()).list().await;
        for (((node, _), (_, client)), (_, response)) in
            nodes.into_iter().zip(clients).zip(responses)
        {
            let is_closed = is_closed(&response);
            let reason = match response {
                Ok(listed) if node.is_none_or(|node| node == listed.location.node) => {
                    self.clients.push((listed.location.node, client));
                    self.reached.insert(listed.location.node, listed);
                    continue;
                }
                Ok(listed) => format!("node {} responds at its address", listed.location.node),
                Err(error) => error.to_string(),
            };
            self.unreached.push(Unreached { node, admin: client.url(), reason, is_closed });
        }
    }

    /// The members according to the first node that knows them, and the URL scheme of that node.
    async fn read_members(&self) -> Option<(Vec<Member>, &'static str)> {
        for (_, client) in &self.clients {
            let members = client.send(&calls::fault_members()).await.unwrap_or_default();
            if !members.is_empty() {
                let scheme = if client.url().starts_with("https://") { "https" } else { "http" };
                return Some((members, scheme));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_that_is_dropped_before_the_request_counts_as_closed() {
        let unreachable = |kind: ErrorKind| {
            is_closed(&Err(CallError::Unreachable { address: "a:1".into(), source: kind.into() }))
        };
        let dropped = [ErrorKind::ConnectionReset, ErrorKind::UnexpectedEof, ErrorKind::Other];
        assert!(dropped.into_iter().all(unreachable));
        assert!(!unreachable(ErrorKind::TimedOut));
    }
}
