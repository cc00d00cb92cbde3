//! Runs a router and the client port of a node without sockets or files, as the cluster simulation does.
//!
//! Everything above the connections is the production code. Tested by `meridian-sim`.

use crate::ApiHandler;
use crate::http::{DynamoEdge, EdgeLimits};
use crate::listener::{Caller, HttpResponse, Standing};
use crate::router::region_selector::Move;
use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use meridian_admin::backend::{AdminCall, AdminError};
use serde_json::Value;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub use super::edge::simulated::SimulatedRouter;

pub type Request = http::Request<Bytes>;
pub type Response = http::Response<Bytes>;

pub(crate) const CALLER: Caller = Caller {
    address: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0),
    is_encrypted: false,
    role: None,
};

/// The network and the disk of a simulated router. The router sets the timeouts of its calls.
#[async_trait]
pub trait Environment: Send + Sync {
    /// Sends a request to a node's client port, and sets `is_out` once the node may get it.
    async fn send(
        &self,
        address: &str,
        request: Request,
        is_out: &AtomicBool,
    ) -> io::Result<Response>;

    /// Sends a call to a node's admin port.
    async fn call(&self, address: &str, call: AdminCall) -> io::Result<Result<Value, AdminError>>;

    /// Asks a node's admin port for `/health/ready`.
    async fn is_ready(&self, address: &str) -> bool;

    /// The text of the state file, if there is one.
    fn load(&self) -> Option<String>;

    fn save(&self, state: String);

    /// Reports a move before any request follows it.
    fn moved(&self, step: Move);

    /// Reports that the traffic continues without the protection of a handover.
    fn overrode_fence(&self);
}

/// The client port of a simulated node.
pub struct ClientPort {
    edge: DynamoEdge,
    standing: Standing,
}

impl ClientPort {
    pub fn new(region: &str, handler: ApiHandler) -> Self {
        let edge = DynamoEdge::new(region, Arc::new(handler), EdgeLimits::default());
        ClientPort { edge, standing: known_connection() }
    }

    /// Announces a graceful shutdown, and waits until the routers' leases have expired.
    pub async fn announce_shutdown(&self) {
        self.edge.shutdown_notice().announce().await;
    }

    pub async fn respond(&self, request: Request) -> Response {
        collect(self.edge.respond(request.map(Full::new), CALLER, &self.standing).await).await
    }
}

pub(crate) fn known_connection() -> Standing {
    let standing = Standing::unauthenticated(CALLER.address.ip());
    standing.become_known();
    standing
}

pub(crate) async fn collect(response: HttpResponse) -> Response {
    let (head, body) = response.into_parts();
    let Ok(body) = body.collect().await;
    Response::from_parts(head, body.to_bytes())
}
