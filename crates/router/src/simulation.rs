//! Runs a router and the client port of a node without sockets or files, as the cluster simulation does.
//!
//! Everything above the connections is the production code. Tested by `meridian-sim`.

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use meridian_admin::backend::{AdminCall, AdminError};
use meridian_routing::region_selector::Move;
use meridian_server::ApiHandler;
use meridian_server::http::{DynamoEdge, EdgeLimits};
use meridian_server::listener::{Caller, ConnectionAuth, HttpResponse};
use serde_json::Value;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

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
    /// Sends a request to a node's client port, and sets `may_have_arrived` once the node may receive the request.
    async fn send(
        &self,
        address: &str,
        request: Request,
        may_have_arrived: &AtomicBool,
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
    connection_auth: ConnectionAuth,
}

impl ClientPort {
    pub fn new(region: &str, handler: ApiHandler) -> Self {
        let edge = DynamoEdge::new(region, Arc::new(handler), EdgeLimits::default());
        ClientPort { edge, connection_auth: authenticated_connection() }
    }

    /// Announces a graceful shutdown, and waits until the routers' leases have expired.
    pub async fn announce_shutdown(&self) {
        self.edge.shutdown_notice().announce().await;
    }

    pub async fn respond(&self, request: Request) -> Response {
        collect(self.edge.respond(request.map(Full::new), CALLER, &self.connection_auth).await)
            .await
    }
}

pub(crate) fn authenticated_connection() -> ConnectionAuth {
    let connection_auth = ConnectionAuth::unauthenticated(CALLER.address.ip());
    connection_auth.mark_authenticated();
    connection_auth
}

pub(crate) async fn collect(response: HttpResponse) -> Response {
    let (head, body) = response.into_parts();
    let Ok(body) = body.collect().await;
    Response::from_parts(head, body.to_bytes())
}
