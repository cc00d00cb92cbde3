//! The DynamoDB endpoint: JSON 1.0 over HTTP/1.1. It also serves one action of STS (`sts`).
//!
//! # Invariants
//!
//! - Every response carries `x-amzn-RequestId` and `Server`. API responses, health responses and
//!   the responses to non-API requests also carry a CRC32 of the body.
//! - A body is read whole, within [`limits::BODY_BYTES_MAX`], [`EdgeLimits::body`] and the memory of all requests.
//! - If credentials are configured, the signature is verified before the body is parsed. A request
//!   that is invalid regardless of its body is rejected before the body is read.
//! - A signature is valid only for the service whose protocol the request uses.
//! - A request whose client leaves is dropped only while all of it waits for admission.
//! - A handler that panics produces DynamoDB's response for an internal error.
//!
//! Tested by `http/tests.rs` over sockets.

mod cors;
mod headers;
mod meters;
mod protocol;
mod queued;
mod sts;
mod terraform;
#[cfg(test)]
mod tests;

use crate::audit::{AuditLog, Call, Entry, Source};
use crate::credentials::{Refused, Signatures, Signed};
use crate::listener::{
    Caller, ConnectionAuth, HttpHandler, HttpResponse, HttpServer, ListenLimits,
    with_connection_close,
};
use crate::origin::Origin;
use crate::responses::{
    BodyError, REQUEST_ID, RequestBody, RequestIds, answer, discard_body, is_health_check,
    read_body, readiness, text,
};
use crate::shutdown_notice::ShutdownNotice;
use crate::traces::Sampler;
use crate::write_expiry::{EXPIRED, EXPIRES, NodeClock};
use async_trait::async_trait;
use bytes::Bytes;
use cors::{add_cors_headers, preflight_response};
use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use meridian_api::Sender;
use meridian_api::leader_hint::LeaderHint;
use meridian_api::memory::RequestMemory;
use meridian_api::timing::{self, FinishedRequest, RequestTiming};
use meridian_api::trace::Span;

use meridian_base::{NodeId, limits};
use meridian_client::tls::Encryption;
use meridian_config::REQUEST_MEMORY_BYTES_MIN;
use meridian_control::health::{HEALTH_HEADER, ProbeHealth};
use meridian_routing::fencing::{Hold, Tokens};
use meridian_runtime::long_work;
use meridian_transport::Switch;
use meridian_wire::{ApiError, Fault, Operation};
use meters::Meters;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::Instant;

use headers::CRC32;
pub use headers::{
    FENCING, HOLD, LEADER, NODE, REGION, RESEND_TO, RETRY_AFTER, TARGET, THROTTLING, WORK,
};
pub use protocol::Protocol;

/// The result of an operation, before it is encoded as an HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperationResponse {
    pub status: u16,
    pub body: Bytes,
    /// The name of the error, if the operation failed.
    pub error: Option<&'static str>,
    /// With a refusal by an RPO limit, for lack of a quorum or during a backfill: the value of [`RESEND_TO`].
    pub resend_to: Option<HeaderValue>,
    /// With a refusal because traffic is moving: the value of [`HOLD`].
    pub hold: Option<Hold>,
}

/// Handles the operations of the DynamoDB API.
#[async_trait]
pub trait RequestHandler: Send + Sync + 'static {
    /// Executes one operation. `target` is the value of `X-Amz-Target`, empty if there is none. `sender` is the signer, if
    /// access keys are configured. `resources`, if given, receives the names of the resources that the request names.
    async fn handle(
        &self,
        target: &str,
        body: Bytes,
        sender: Option<Sender>,
        resources: Option<&mut BTreeSet<String>>,
        fencing_tokens: Option<&Tokens>,
    ) -> OperationResponse;

    /// The budget in which the handler reserves memory, if it has one. The endpoint charges bodies to the same budget.
    fn request_memory(&self) -> Option<RequestMemory> {
        None
    }

    /// See [`meridian_api::Backend::record_request`].
    fn record_request(&self, _request: &FinishedRequest<'_>, _span: Option<Span>) {}

    /// See [`meridian_api::Backend::leader_hint`].
    fn leader_hint(&self, _timing: &RequestTiming) -> Option<LeaderHint> {
        None
    }

    /// See [`meridian_api::Backend::node_id`].
    fn node_id(&self) -> Option<NodeId> {
        None
    }

    /// Whether the cluster has a region of this name, other than the local one.
    fn is_other_region(&self, _name: &str) -> bool {
        false
    }

    /// `Ok` if the node serves clients; otherwise a description of what it is waiting for.
    async fn ready(&self) -> Result<(), String>;

    /// See [`meridian_admin::backend::AdminBackend::health`].
    fn health(&self) -> Option<ProbeHealth> {
        None
    }

    /// See [`meridian_admin::backend::AdminBackend::region_ready`].
    async fn region_ready(&self) -> Result<(), String> {
        self.ready().await
    }
}

/// Limits of the endpoint.
#[derive(Debug, Clone, Copy)]
pub struct EdgeLimits {
    /// Timeout for reading a request body.
    pub body: Duration,
    /// The memory that all requests in progress may use, unless the handler has a budget.
    pub memory_bytes_max: usize,
    /// A request that takes this long enters the slow-request log.
    pub slow_request: Option<Duration>,
}

impl Default for EdgeLimits {
    fn default() -> Self {
        EdgeLimits {
            body: Duration::from_secs(10),
            memory_bytes_max: REQUEST_MEMORY_BYTES_MIN,
            slow_request: None,
        }
    }
}

/// Turns HTTP requests into operations, and their results into HTTP responses.
pub struct DynamoEdge {
    handler: Arc<dyn RequestHandler>,
    healthy: Bytes,
    /// The value of [`REGION`], unless the name is not valid in a header.
    region: Option<HeaderValue>,
    limits: EdgeLimits,
    memory: RequestMemory,
    /// `None` if any credentials are accepted.
    signatures: Option<Signatures>,
    audit: Option<AuditLog>,
    notice: ShutdownNotice,
    clock: NodeClock,
    ids: RequestIds,
    meters: Meters,
    sampler: Option<Sampler>,
}

pub const JSON_1_0: &str = "application/x-amz-json-1.0";
/// The error for a caller who lacks a required permission.
const ACCESS_DENIED: &str = "AccessDeniedException";
/// The maximum length of the message for a refused signature, which quotes the canonical request.
pub const REFUSAL_CHARACTERS_MAX: usize = 8192;
/// The value of DynamoDB's `Server` header.
const SERVER: &str = "Server";

impl DynamoEdge {
    /// Creates the endpoint of `region`, which passes operations to `handler`.
    pub fn new(region: &str, handler: Arc<dyn RequestHandler>, limits: EdgeLimits) -> Self {
        // AWS's response also ends with a space.
        let healthy = Bytes::from(format!("healthy: dynamodb.{region}.amazonaws.com "));
        let clock = NodeClock::start();
        let ids = RequestIds::default();
        let meters = Meters::new();
        let memory =
            handler.request_memory().unwrap_or_else(|| RequestMemory::new(limits.memory_bytes_max));
        let signatures = None;
        let audit = None;
        let notice = ShutdownNotice::default();
        DynamoEdge {
            handler,
            healthy,
            region: HeaderValue::from_str(region).ok(),
            limits,
            memory,
            signatures,
            audit,
            notice,
            clock,
            ids,
            meters,
            sampler: None,
        }
    }

    /// Announces a graceful shutdown to the routers that probe this endpoint.
    pub fn shutdown_notice(&self) -> ShutdownNotice {
        self.notice.clone()
    }

    /// Refuses requests without a valid signature. With `None`, all requests are accepted.
    pub fn with_signatures(self, signatures: Option<Signatures>) -> Self {
        DynamoEdge { signatures, ..self }
    }

    /// Records calls in `audit`, if there is one.
    pub fn with_audit(self, audit: Option<AuditLog>) -> Self {
        DynamoEdge { audit, ..self }
    }

    /// Traces the requests that the sampler chooses, if there is one.
    pub fn with_sampler(self, sampler: Option<Sampler>) -> Self {
        DynamoEdge { sampler, ..self }
    }

    /// Serves clients, as [`HttpServer::start_with`] does.
    // Not inlined: hyper would be compiled with the binary crate, which is optimised for size.
    #[inline(never)]
    pub fn serve(
        self,
        listener: TcpListener,
        encryption: Option<Encryption>,
        switch: Switch,
        limits: ListenLimits,
    ) -> std::io::Result<HttpServer> {
        HttpServer::start_with(listener, encryption, switch, limits, Arc::new(self))
    }

    async fn operation(
        &self,
        head: &Parts,
        body: impl RequestBody,
        origin: Origin,
        connection_auth: &ConnectionAuth,
        id: &HeaderValue,
    ) -> HttpResponse {
        let begin = Instant::now();
        let Some(protocol) = Protocol::of(head) else { return unknown_operation_response() };
        let target = target(head);
        let mut call = self.audit.as_ref().map(|log| start_audit(log, id, target, origin));
        let span =
            self.sampler.map(|it| it.span_of(&head.headers)).filter(|it| it.context.is_sampled);
        let (done, timing) = {
            let request = RequestHead { head, protocol, id, origin };
            let done = std::pin::pin!(self.execute(request, body, connection_auth, &mut call));
            timing::request(span.map(|it| it.context), done).await
        };
        let (answer, is_body_read) = match done {
            Ok(answer) => (answer, true),
            Err(Rejection::Body(error)) => return protocol.body_error_response(error, id),
            Err(Rejection::Expired) => return expired_response(),
            Err(Rejection::Signature { refusal: Refused { error, access_key }, is_body_read }) => {
                tracing::debug!(?origin, error = error.row().name, "a signature was refused");
                if let Some(call) = &mut call {
                    call.is_logged = true;
                    call.entry.access_key_id = access_key;
                }
                (
                    protocol.failure(&error.with_truncated_message(REFUSAL_CHARACTERS_MAX), id),
                    is_body_read,
                )
            }
        };
        if let Some(call) = &mut call {
            call.is_logged |= answer.error == Some(ACCESS_DENIED);
            call.entry.set_result(answer.status, answer.error.unwrap_or("ok"));
        }
        let took = begin.elapsed();
        let id = id.to_str().unwrap_or_default();
        self.handler.record_request(
            &FinishedRequest {
                id,
                operation: target.rsplit_once('.').map_or(target, |(_, operation)| operation),
                error: answer.error,
                is_server_error: answer.status >= 500,
                took,
                is_slow: self.limits.slow_request.is_some_and(|limit| took >= limit),
                is_router_throttling: answer.status == 200
                    && head.headers.contains_key(&THROTTLING),
                timing: &timing,
            },
            span.map(|span| span.end(target, Some(id), answer.status, took)),
        );
        let body = Bytes::from_owner(self.memory.charge_response(answer.body));
        let mut response = protocol.response(OperationResponse { body, ..answer });
        if head.headers.contains_key(&LEADER)
            && response.status().is_success()
            && let Some(hint) = self.handler.leader_hint(&timing)
            && let Ok(hint) = HeaderValue::try_from(hint.to_string())
        {
            response.headers_mut().insert(LEADER.clone(), hint);
        }
        if head.headers.contains_key(&EXPIRES) {
            let work = took.saturating_sub(timing.queued).as_micros();
            response
                .headers_mut()
                .insert(WORK.clone(), u64::try_from(work).unwrap_or(u64::MAX).into());
        }
        // A router adds this header itself.
        if let Some(region) = &self.region
            && !head.headers.contains_key(&FENCING)
        {
            response.headers_mut().insert(REGION.clone(), region.clone());
        }
        self.meters.record(target, response.status(), took);
        if is_body_read { response } else { with_connection_close(response) }
    }

    /// Authenticates a request, reads its body, and executes it.
    async fn execute(
        &self,
        request: RequestHead<'_>,
        body: impl RequestBody,
        connection_auth: &ConnectionAuth,
        call: &mut Option<Call>,
    ) -> Result<OperationResponse, Rejection> {
        let RequestHead { head, protocol, id, origin } = request;
        let arrived_late = self.clock.has_expired(&head.headers, 0);
        let claim = self.signatures.as_ref().map(|known| known.claim(head, protocol.service()));
        let claim = match claim.transpose() {
            Ok(claim) => claim,
            Err(refused) => {
                let is_body_read = Box::pin(discard_body(body)).await;
                return Err(Rejection::Signature { refusal: refused, is_body_read });
            }
        };
        let mut share =
            self.memory.begin((!connection_auth.is_authenticated()).then_some(origin.address));
        let take = |bytes| share.grow(bytes);
        let body = read_body(body, limits::BODY_BYTES_MAX, self.limits.body, take).await;
        let body = body.map_err(Rejection::Body)?;
        let is_long = claim.is_some() && limits::is_long_work(0, body.len());
        let prove = || claim.map(|claim| claim.verify_signature(head, &body)).transpose();
        let signed = if is_long { Box::pin(long_work::run(prove)).await } else { prove() };
        let signed = signed
            .map_err(|refused| Rejection::Signature { refusal: refused, is_body_read: true })?;
        connection_auth.mark_authenticated();
        if arrived_late || self.clock.has_expired(&head.headers, body.len()) {
            return Err(Rejection::Expired);
        }
        let objects = memchr::memchr_iter(b'{', &body).count();
        share.reserve_execution(objects).map_err(|exhausted| Rejection::Body(exhausted.into()))?;
        if protocol == Protocol::Sts {
            let caller = signed.as_ref().map(|signed| &signed.key.identity.user);
            let answer = sts::respond(head, &body, caller, id);
            if let Some(call) = call {
                record_signer(call, signed.as_ref());
                call.is_logged = answer.error.is_none();
                call.entry.operation = call.is_logged.then(|| sts::GET_CALLER_IDENTITY.to_owned());
            }
            return Ok(answer);
        }
        let resources = call.as_mut().map(|call| record_signer(call, signed.as_ref()));
        if let Some(region) = terraform::addressed_region(head)
            && self.handler.is_other_region(&region)
        {
            return Ok(OperationResponse::of(&terraform::wrong_region_error(&region)));
        }
        let Origin { address, is_encrypted } = origin;
        let sender = signed.map(|signed| Sender {
            identity: Arc::clone(&signed.key.identity),
            access_key: signed.access_key,
            address,
            is_encrypted,
        });
        let tokens: Option<Tokens> =
            head.headers.get(&FENCING).and_then(|it| it.to_str().ok()?.parse().ok());
        let handling = self.handler.handle(target(head), body, sender, resources, tokens.as_ref());
        Ok(queued::unless_client_leaves(head, handling).await)
    }

    /// Adds the headers that every response has.
    fn add_common_headers(&self, response: &mut HttpResponse, id: HeaderValue) {
        let headers = response.headers_mut();
        headers.insert(REQUEST_ID.clone(), id);
        headers.insert(header::SERVER, HeaderValue::from_static(SERVER));
    }

    async fn get(&self, head: &Parts) -> HttpResponse {
        match head.uri.path() {
            "/" | "/healthcheck" => with_checksum(
                text(StatusCode::OK, self.healthy.clone()),
                crc32fast::hash(&self.healthy),
            ),
            "/health/live" => text(StatusCode::OK, "live"),
            "/health/ready" => {
                let mut response = readiness(self.handler.ready().await);
                self.notice.respond(&head.headers, response.headers_mut());
                self.clock.report(response.headers_mut());
                if let Some(id) = self.handler.node_id() {
                    response.headers_mut().insert(NODE.clone(), id.0.into());
                }
                if let Some(health) =
                    self.handler.health().and_then(|it| it.to_string().parse().ok())
                {
                    response.headers_mut().insert(HEALTH_HEADER, health);
                }
                response
            }
            "/health/region" => readiness(self.handler.region_ready().await),
            _ => unknown_operation_response(),
        }
    }

    pub async fn respond(
        &self,
        mut request: Request<impl RequestBody>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
    ) -> HttpResponse {
        let origin = Origin::resolve(&mut request, caller);
        if !origin.is_encrypted {
            self.meters.record_unencrypted();
        }
        let id = self.ids.next();
        let from_browser = request.headers().contains_key(header::ORIGIN);
        let (head, body) = request.into_parts();
        let is_api_call = head.method == Method::POST || sts::is_request(&head);
        let mut response = match head.method {
            _ if is_api_call => self.operation(&head, body, origin, connection_auth, &id).await,
            Method::GET | Method::HEAD => Box::pin(self.get(&head)).await,
            Method::OPTIONS
                if head.uri.path().starts_with("/health")
                    && is_health_check(&head.method, &head.headers) =>
            {
                Box::pin(self.get(&head)).await
            }
            Method::OPTIONS => preflight_response(&head.headers),
            _ => unknown_operation_response(),
        };
        self.add_common_headers(&mut response, id);
        if from_browser {
            add_cors_headers(response.headers_mut());
        }
        response
    }
}

impl HttpHandler for DynamoEdge {
    fn answer(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
    ) -> impl Future<Output = HttpResponse> + Send {
        self.respond(request, caller, connection_auth)
    }

    fn has_memory(&self) -> bool {
        !self.memory.is_exhausted()
    }

    fn panic_response(&self) -> HttpResponse {
        let mut response = api_error(&ApiError::InternalServerError, JSON_1_0);
        self.add_common_headers(&mut response, self.ids.next());
        response
    }

    fn tls_required_response(&self, text: &'static str) -> HttpResponse {
        let mut response = tls_required_response(text);
        self.add_common_headers(&mut response, self.ids.next());
        response
    }
}

/// Refuses a [delayed write](crate::write_expiry). A router that still waits for it sends it again.
fn expired_response() -> HttpResponse {
    metrics::counter!("meridian_expired_writes_total").increment(1);
    let message = "The request expired before it reached the node. Send it again.";
    let mut response = api_error(&ApiError::ServiceUnavailable(message.to_owned()), JSON_1_0);
    response.headers_mut().insert(EXPIRED.clone(), HeaderValue::from_static("true"));
    response
}

/// What is known about a request before its body is read.
#[derive(Clone, Copy)]
struct RequestHead<'r> {
    head: &'r Parts,
    protocol: Protocol,
    id: &'r HeaderValue,
    origin: Origin,
}

/// Why a request was not passed to the handler.
enum Rejection {
    Body(BodyError),
    Expired,
    /// The signature is invalid. `is_body_read` is true if the whole body was read, so that the connection can be
    /// reused.
    Signature {
        refusal: Refused,
        is_body_read: bool,
    },
}

/// Starts the audit record of a call from its headers.
fn start_audit(log: &AuditLog, id: &HeaderValue, target: &str, origin: Origin) -> Call {
    let id = id.to_str().unwrap_or_default();
    let mut entry = Entry::new(Source::Api, id, origin.address, origin.is_encrypted);
    entry.operation = Operation::from_target(target).map(|operation| operation.name().to_owned());
    Call::begin(log, entry)
}

/// Records the signer of a call that is about to be executed. Returns the set to which the handler adds the call's
/// resources.
fn record_signer<'c>(call: &'c mut Call, signed: Option<&Signed>) -> &'c mut BTreeSet<String> {
    let Call { entry, is_logged, .. } = call;
    let operation = entry.operation.as_deref().and_then(Operation::from_name);
    *is_logged = operation.is_some_and(|operation| !operation.is_data_plane());
    entry.user = signed.map(|signed| signed.key.identity.user.arn().to_owned());
    entry.access_key_id = signed.map(|signed| signed.access_key.clone());
    &mut entry.resources
}

/// The value of `X-Amz-Target`; empty if there is none.
pub fn target(head: &Parts) -> &str {
    head.headers.get(&TARGET).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

impl OperationResponse {
    /// The response for an error of the API.
    pub(crate) fn of(error: &ApiError) -> OperationResponse {
        let body = Bytes::from(error.body());
        OperationResponse {
            status: status_of(error),
            body,
            error: Some(error.row().name),
            resend_to: None,
            hold: None,
        }
    }
}

/// A response that SDKs report as an error with this text.
pub fn tls_required_response(text: &str) -> HttpResponse {
    api_error(&ApiError::AccessDenied(text.to_owned()), JSON_1_0)
}

/// The HTTP response for an error of the API.
pub fn api_error(error: &ApiError, kind: &'static str) -> HttpResponse {
    let status = StatusCode::from_u16(status_of(error)).unwrap_or_default();
    dynamo(status, kind, Bytes::from(error.body()))
}

/// The HTTP status of an error (AWS: Programming.Errors).
pub(crate) fn status_of(error: &ApiError) -> u16 {
    match error.row().fault {
        Fault::Client => 400,
        Fault::Server => 500,
        Fault::ServerUnavailable => 503,
    }
}

/// Creates a response with a checksum.
pub fn dynamo(status: StatusCode, kind: &'static str, body: Bytes) -> HttpResponse {
    let checksum = crc32fast::hash(&body);
    with_checksum(answer(status, kind, body), checksum)
}

/// Adds the checksum of the body to a response.
fn with_checksum(mut response: HttpResponse, checksum: u32) -> HttpResponse {
    set_checksum(response.headers_mut(), checksum);
    response
}

pub fn set_checksum(headers: &mut HeaderMap, checksum: u32) {
    headers.insert(CRC32.clone(), HeaderValue::from(checksum));
}

/// DynamoDB's response to a request that is not part of its API.
fn unknown_operation_response() -> HttpResponse {
    const BODY: &str = "<UnknownOperationException/>\n";
    with_checksum(
        answer(StatusCode::NOT_FOUND, "application/xml", BODY),
        crc32fast::hash(BODY.as_bytes()),
    )
}
