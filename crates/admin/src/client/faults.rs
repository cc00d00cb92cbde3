//! Sends fault requests to several nodes concurrently.
//!
//! Tested against real nodes by the tests of `meridian admin fault`.

use std::sync::Arc;

use futures_util::future::join_all;

use super::{AdminClient, CallError};
use crate::calls::{self, Call};
use crate::fault::{NodeFaults, StartFault, StopFault};

/// The response of each node, by node id.
pub type Responses = Vec<(u64, Result<NodeFaults, CallError>)>;

/// The fault routes of a set of nodes. Nothing is retried.
#[derive(Clone)]
pub struct FaultClient {
    nodes: Vec<(u64, Arc<AdminClient>)>,
}

impl FaultClient {
    pub fn new(nodes: Vec<(u64, Arc<AdminClient>)>) -> Self {
        FaultClient { nodes }
    }

    /// The faults of every node.
    pub async fn list(&self) -> Responses {
        let mut calls = Vec::new();
        for (node, client) in &self.nodes {
            calls.push(async move { (*node, client.send(&calls::faults()).await) });
        }
        join_all(calls).await
    }

    /// Responses are in the order of `nodes`.
    pub async fn send_start(&self, nodes: &[u64], request: &StartFault) -> Responses {
        self.post(nodes, &calls::start_fault(request)).await
    }

    /// Responses are in the order of `nodes`.
    pub async fn send_stop(&self, nodes: &[u64], request: &StopFault) -> Responses {
        self.post(nodes, &calls::stop_fault(request)).await
    }

    async fn post(&self, nodes: &[u64], call: &Call<NodeFaults>) -> Responses {
        let mut calls = Vec::new();
        for &node in nodes {
            calls.push(async move { (node, self.post_to(node, call).await) });
        }
        join_all(calls).await
    }

    async fn post_to(&self, node: u64, call: &Call<NodeFaults>) -> Result<NodeFaults, CallError> {
        let Some((_, client)) = self.nodes.iter().find(|(id, _)| *id == node) else {
            let source = std::io::Error::other("its admin address is not known");
            return Err(CallError::Unreachable { address: format!("node {node}"), source });
        };
        client.send(call).await
    }
}
