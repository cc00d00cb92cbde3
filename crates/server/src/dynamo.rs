//! The DynamoDB API behind the HTTP endpoint.

use crate::http::{OperationResponse, RequestHandler};
use async_trait::async_trait;
use bytes::Bytes;
use http::HeaderValue;
use meridian_admin::backend::AdminBackend;
use meridian_api::leader_hint::LeaderHint;
use meridian_api::memory::RequestMemory;
use meridian_api::timing::{FinishedRequest, RequestTiming};
use meridian_api::trace::Span;
use meridian_api::{Backend, RequestContext, RequestError, Sender, replica_regions};
use meridian_base::NodeId;
use meridian_control::health::ProbeHealth;
use meridian_routing::fencing::Tokens;
use meridian_wire::{ApiError, Operation};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Handles requests with the operations of `meridian_api` on a node.
///
/// Not generic: the operations would be compiled with the binary crate, which is optimised for
/// size.
pub struct ApiHandler {
    backend: Arc<dyn Backend>,
    admin: Arc<dyn AdminBackend>,
    context: RequestContext,
}

impl ApiHandler {
    /// Serves `backend` as the region and endpoint that `context` names.
    pub fn new<B: Backend + AdminBackend>(backend: Arc<B>, context: RequestContext) -> Self {
        ApiHandler { backend: backend.clone(), admin: backend, context }
    }

    /// The other regions that could serve a request; none if there is no such region.
    fn resend_to(&self, target: &str, body: &[u8]) -> Option<HeaderValue> {
        let mut regions = replica_regions(&*self.backend, Operation::from_target(target)?, body);
        regions.remove(&self.context.region);
        let list = Vec::from_iter(regions).join(",");
        list.parse().ok().filter(|list: &HeaderValue| !list.is_empty())
    }
}

#[async_trait]
impl RequestHandler for ApiHandler {
    async fn handle(
        &self,
        target: &str,
        body: Bytes,
        sender: Option<Sender>,
        resources: Option<&mut BTreeSet<String>>,
        fencing_tokens: Option<&Tokens>,
    ) -> OperationResponse {
        let backend = &*self.backend;
        let sender = sender.as_ref();
        let context = &self.context;
        let result = meridian_api::handle_with_tokens(
            backend,
            context,
            sender,
            target,
            &body,
            resources,
            fencing_tokens,
        );
        match result.await {
            Ok(answer) => OperationResponse {
                status: 200,
                body: Bytes::from(answer),
                error: None,
                resend_to: None,
                hold: None,
            },
            Err(RequestError { error, hold, redirect }) => {
                let resend_to = match error {
                    ApiError::RpoLimitReached(_) | ApiError::NoQuorum(_) => {
                        self.resend_to(target, &body)
                    }
                    _ => redirect.and_then(|it| it.to_string().parse().ok()),
                };
                OperationResponse { resend_to, hold, ..OperationResponse::of(&error) }
            }
        }
    }

    fn request_memory(&self) -> Option<RequestMemory> {
        Some(self.backend.request_memory().clone())
    }

    fn record_request(&self, request: &FinishedRequest<'_>, span: Option<Span>) {
        self.backend.record_request(request, span);
    }

    fn leader_hint(&self, timing: &RequestTiming) -> Option<LeaderHint> {
        self.backend.leader_hint(timing)
    }

    fn node_id(&self) -> Option<NodeId> {
        self.backend.node_id()
    }

    fn is_other_region(&self, name: &str) -> bool {
        name != self.context.region && self.backend.has_region(name)
    }

    async fn ready(&self) -> Result<(), String> {
        self.admin.ready().await
    }

    fn health(&self) -> Option<ProbeHealth> {
        self.admin.health()
    }

    async fn region_ready(&self) -> Result<(), String> {
        self.admin.region_ready().await
    }
}
