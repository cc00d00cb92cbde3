//! Delivers a client's call to a node. Calls bypass the replicas' network, and are never duplicated.
//!
//! # Invariants
//!
//! - `Down` means that the node certainly did nothing.
//! - After a client times out, it receives no response, and the outcome of its call is unknown.

use crate::partition::network::{Endpoint, Net};
use meridian_base::NodeId;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::refused::Refused;
use meridian_runtime as rt;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;

type ResponseFuture<T> = Pin<Box<dyn Future<Output = Result<T, Refused>> + Send>>;

/// How a call to one node ended.
pub enum CallOutcome<T> {
    Responded(Result<T, Refused>),
    /// The node was not running.
    Down,
}

/// Aborts a handler on its node when the caller stops waiting, as a closed connection does.
struct Handler<T>(rt::JoinHandle<T>);

impl<T> Drop for Handler<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Calls a node and waits for its response. Never returns if the node dies meanwhile.
pub async fn call<T: Send + 'static>(
    net: &Net,
    node: NodeId,
    request: impl FnOnce(Arc<HostedPartition>) -> ResponseFuture<T>,
) -> CallOutcome<T> {
    rt::sleep(net.client_delay()).await;
    let Some(Endpoint { lifeline, hosted, .. }) = net.endpoint(node) else {
        return CallOutcome::Down;
    };
    let mut handler = Handler(rt::spawn_in(lifeline.process(), request(hosted)));
    let response = match (&mut handler.0).await {
        Ok(response) => response,
        // The handler panicked, which the runtime reports.
        Err(_) => pending().await,
    };
    if lifeline.is_dead() {
        return pending().await;
    }
    rt::sleep(net.client_delay()).await;
    CallOutcome::Responded(response)
}
