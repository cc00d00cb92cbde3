//! Sends an idempotent call to the nodes with staggered starts and returns the first success, so that the call
//! completes although some nodes have a fault.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::select_ok;
use meridian_admin::Body;
use meridian_admin::calls::Call;
use meridian_client::cluster_file::Cluster;

use super::admin::Admin;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between the attempts on two successive nodes.
const STAGGER: Duration = Duration::from_millis(400);
/// Added for each byte of the body, so that a large command is rarely proposed twice.
const STAGGER_PER_BYTE: Duration = Duration::from_micros(5);

pub struct AnyNode {
    nodes: Vec<Admin>,
    /// The index of the node that responded last, which is tried first.
    first: AtomicUsize,
}

impl AnyNode {
    pub fn of(cluster: &Cluster) -> anyhow::Result<AnyNode> {
        let nodes = cluster.nodes().map(|(_, node)| Admin::of_node(cluster, node.id));
        let nodes = nodes.collect::<anyhow::Result<Vec<Admin>>>()?;
        anyhow::ensure!(!nodes.is_empty(), "the cluster file has no node");
        Ok(AnyNode { nodes, first: AtomicUsize::new(0) })
    }

    pub fn all(&self) -> &[Admin] {
        &self.nodes
    }

    pub async fn send<R: Body>(&self, call: &Call<R>) -> anyhow::Result<R> {
        let bytes = call.request.body.as_ref().map_or(0, |body| body.to_string().len());
        let stagger = STAGGER + STAGGER_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        let first = self.first.load(Ordering::Relaxed);
        let mut attempts = Vec::new();
        let mut delay = Duration::ZERO;
        for turn in 0..self.nodes.len() {
            attempts.push(Box::pin(self.attempt((first + turn) % self.nodes.len(), delay, call)));
            delay += stagger;
        }
        Ok(select_ok(attempts).await?.0)
    }

    async fn attempt<R: Body>(
        &self,
        index: usize,
        delay: Duration,
        call: &Call<R>,
    ) -> anyhow::Result<R> {
        tokio::time::sleep(delay).await;
        let response = self.nodes[index].send_within(call, TIMEOUT).await?;
        self.first.store(index, Ordering::Relaxed);
        Ok(response)
    }
}
