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
//! - A handler that panics produces DynamoDB's response for an internal error.
//!
//! Tested by `http/tests.rs` over sockets.

mod meters;
mod protocol;
mod sts;
mod terraform;
#[cfg(test)]
mod tests;

use crate::answers::{
    BodyError, REQUEST_ID, RequestBody, RequestIds, answer, forget_body, is_health_check,
    read_body, readiness, text,
};
use crate::audit::{AuditLog, Call, Entry, Source};
use crate::credentials::{Refused, Signatures, Signed};
use crate::listener::{Answer, Caller, HttpResponse, HttpServer, ListenLimits, Standing, closing};
use crate::load_shedding::{REQUEST_MEMORY_BYTES_MIN, RequestMemory};
use crate::origin::Origin;
use crate::shutdown_notice::ShutdownNotice;
use crate::traces::Sampler;
use crate::write_expiry::{EXPIRED, NodeClock};
use async_trait::async_trait;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use meridian_api::Sender;
use meridian_api::fencing::{self, Hold};
use meridian_api::leader_hint::LeaderHint;
use meridian_api::timing::{self, FinishedRequest, RequestTiming};
use meridian_api::trace::Span;
use meridian_base::{NodeId, limits};
use meridian_client::tls::Encryption;
use meridian_control::health::{HEALTH_HEADER, ProbeHealth};
use meridian_runtime::long_work;
use meridian_transport::Switch;
use meridian_wire::{ApiError, Fault, Operation};
use meters::Meters;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::Instant;

pub(crate) use protocol::Protocol;

/// What a client is answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpAnswer {
    pub status: u16,
    pub body: Bytes,
    /// The name of the error, if it is one.
    pub error: Option<&'static str>,
    /// With a refusal by an RPO limit, for lack of a quorum or during a backfill: the value of [`RESEND_TO`].
    pub resend_to: Option<HeaderValue>,
    /// With a refusal because traffic is moving: the value of [`HOLD`].
    pub hold: Option<Hold>,
}

/// Answers the operations of the DynamoDB API.
#[async_trait]
pub trait RequestHandler: Send + Sync + 'static {
    /// Answers one operation. `target` is the value of `X-Amz-Target`, empty when there is none; `sender` is who
    /// signed it, where access keys are configured. `resources` takes the names of what it is about, if asked for.
    async fn handle(
        &self,
        target: &str,
        body: Bytes,
        sender: Option<Sender>,
        resources: Option<&mut BTreeSet<String>>,
    ) -> HttpAnswer;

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

    /// Whether the cluster has a region of this name, other than the one that serves here.
    fn is_other_region(&self, _name: &str) -> bool {
        false
    }

    /// `Ok` when clients are served; otherwise what is being waited for.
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
    /// What all requests that are under way may use, bytes.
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

/// Turns HTTP requests into operations and their results into HTTP answers.
pub struct DynamoEdge {
    handler: Arc<dyn RequestHandler>,
    healthy: Bytes,
    limits: EdgeLimits,
    memory: RequestMemory,
    /// None where any credentials are taken.
    signatures: Option<Signatures>,
    audit: Option<AuditLog>,
    notice: ShutdownNotice,
    clock: NodeClock,
    ids: RequestIds,
    meters: Meters,
    sampler: Option<Sampler>,
}

static CRC32: HeaderName = HeaderName::from_static("x-amz-crc32");
/// Marks a request that had no effect, and lists the regions that have all of its tables, separated by commas.
pub(crate) static RESEND_TO: HeaderName = HeaderName::from_static("x-meridian-resend-to");
/// The fencing tokens of a router's request. Even if it is empty, it states that the router holds requests.
pub(crate) static FENCING: HeaderName = HeaderName::from_static("x-meridian-fencing");
/// Marks a request that had no effect, and that the router must resend once the traffic has moved.
pub(crate) static HOLD: HeaderName = HeaderName::from_static("x-meridian-hold");
/// In a router's request, it asks for a [`LeaderHint`]. In the response, it holds one.
pub(crate) static LEADER: HeaderName = HeaderName::from_static("x-meridian-leader");
/// The id of the node that responds to a probe.
pub(crate) static NODE: HeaderName = HeaderName::from_static("x-meridian-node");
pub(crate) static TARGET: HeaderName = HeaderName::from_static("x-amz-target");
pub(crate) const JSON_1_0: &str = "application/x-amz-json-1.0";
/// The error for a caller who lacks a required permission.
const ACCESS_DENIED: &str = "AccessDeniedException";
/// How much of a refused signature's canonical request is told, characters.
pub(crate) const REFUSAL_CHARACTERS_MAX: usize = 8192;
/// What the service's answers say of their server.
const SERVER: &str = "Server";

impl DynamoEdge {
    /// An endpoint of `region` before `handler`.
    pub fn new(region: &str, handler: Arc<dyn RequestHandler>, limits: EdgeLimits) -> Self {
        // The trailing space is AWS's.
        let healthy = Bytes::from(format!("healthy: dynamodb.{region}.amazonaws.com "));
        let (clock, ids, meters) = (NodeClock::start(), RequestIds::new(), Meters::new());
        let memory = RequestMemory::new(limits.memory_bytes_max);
        let (signatures, audit, notice) = (None, None, ShutdownNotice::default());
        DynamoEdge {
            handler,
            healthy,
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

    /// Refuses requests that are not rightly signed; without signatures any are taken.
    pub fn with_signatures(self, signatures: Option<Signatures>) -> Self {
        DynamoEdge { signatures, ..self }
    }

    /// Notes calls in `audit`, if there is one.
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
        standing: &Standing,
        id: &HeaderValue,
    ) -> HttpResponse {
        let begin = Instant::now();
        let Some(protocol) = Protocol::of(head) else { return unknown_operation() };
        let target = target(head);
        let mut call = self.audit.as_ref().map(|log| noted(log, id, target, origin));
        let span =
            self.sampler.map(|it| it.span_of(&head.headers)).filter(|it| it.context.is_sampled);
        let (done, timing) = {
            let done = std::pin::pin!(self.carry_out(
                head,
                (protocol, id),
                body,
                origin,
                standing,
                &mut call
            ));
            timing::request(span.map(|it| it.context), done).await
        };
        let (answer, is_read) = match done {
            Ok(answer) => (answer, true),
            Err(Unheard::Body(error)) => return protocol.refused(error, id),
            Err(Unheard::Expired) => return expired(),
            Err(Unheard::Signature(Refused { error, access_key }, is_read)) => {
                tracing::debug!(?origin, error = error.row().name, "a signature was refused");
                if let Some(call) = &mut call {
                    (call.is_noted, call.entry.access_key_id) = (true, access_key);
                }
                (protocol.failure(&error.with_short_text(REFUSAL_CHARACTERS_MAX), id), is_read)
            }
        };
        if let Some(call) = &mut call {
            call.is_noted |= answer.error == Some(ACCESS_DENIED);
            call.entry.answered(answer.status, answer.error.unwrap_or("ok"));
        }
        let (took, id) = (begin.elapsed(), id.to_str().unwrap_or_default());
        self.handler.record_request(
            &FinishedRequest {
                id,
                operation: target.rsplit_once('.').map_or(target, |(_, operation)| operation),
                error: answer.error,
                is_server_error: answer.status >= 500,
                took,
                is_slow: self.limits.slow_request.is_some_and(|limit| took >= limit),
                timing: &timing,
            },
            span.map(|span| span.end(target, Some(id), answer.status, took)),
        );
        let body = self.memory.answer(answer.body);
        let mut response = protocol.response(HttpAnswer { body, ..answer });
        if head.headers.contains_key(&LEADER)
            && response.status().is_success()
            && let Some(hint) = self.handler.leader_hint(&timing)
            && let Ok(hint) = HeaderValue::try_from(hint.to_string())
        {
            response.headers_mut().insert(LEADER.clone(), hint);
        }
        self.meters.note(target, response.status(), took);
        if is_read { response } else { closing(response) }
    }

    /// Finds out who sent a request, reads it and has it answered.
    async fn carry_out(
        &self,
        head: &Parts,
        (protocol, id): (Protocol, &HeaderValue),
        body: impl RequestBody,
        origin: Origin,
        standing: &Standing,
        call: &mut Option<Call>,
    ) -> Result<HttpAnswer, Unheard> {
        let arrived_late = self.clock.has_expired(&head.headers, 0);
        let claim = self.signatures.as_ref().map(|known| known.claim(head, protocol.service()));
        let claim = match claim.transpose() {
            Ok(claim) => claim,
            Err(refused) => {
                return Err(Unheard::Signature(refused, Box::pin(forget_body(body)).await));
            }
        };
        let mut share = self.memory.begin((!standing.is_known()).then_some(origin.address));
        let take = |bytes| share.grow(bytes);
        let body = read_body(body, limits::BODY_BYTES_MAX, self.limits.body, take).await;
        let body = body.map_err(Unheard::Body)?;
        let is_long = claim.is_some() && limits::is_long_work(0, body.len());
        let prove = || claim.map(|claim| claim.prove(head, &body)).transpose();
        let signed = if is_long { Box::pin(long_work::run(prove)).await } else { prove() };
        let signed = signed.map_err(|refused| Unheard::Signature(refused, true))?;
        standing.become_known();
        if arrived_late || self.clock.has_expired(&head.headers, body.len()) {
            return Err(Unheard::Expired);
        }
        share.carry_out(&body).map_err(|exhausted| Unheard::Body(exhausted.into()))?;
        if protocol == Protocol::Sts {
            let caller = signed.as_ref().map(|signed| &signed.key.identity.user);
            let answer = sts::respond(head, &body, caller, id);
            if let Some(call) = call {
                begun(call, signed.as_ref());
                call.is_noted = answer.error.is_none();
                call.entry.operation = call.is_noted.then(|| sts::GET_CALLER_IDENTITY.to_owned());
            }
            return Ok(answer);
        }
        let resources = call.as_mut().map(|call| begun(call, signed.as_ref()));
        if let Some(region) = terraform::addressed_region(head)
            && self.handler.is_other_region(&region)
        {
            return Ok(HttpAnswer::of(&terraform::wrong_region(&region)));
        }
        let Origin { address, is_encrypted } = origin;
        let sender = signed.map(|signed| Sender {
            identity: Arc::clone(&signed.key.identity),
            access_key: signed.access_key,
            address,
            is_encrypted,
        });
        let tokens = head.headers.get(&FENCING).and_then(|it| it.to_str().ok()?.parse().ok());
        let handled = self.handler.handle(target(head), body, sender, resources);
        let (answer, hold) = fencing::scope(tokens, handled).await;
        // A batch that was partly applied succeeds, and lists the rest as unprocessed.
        let had_no_effect = answer.status == StatusCode::SERVICE_UNAVAILABLE;
        Ok(HttpAnswer { hold: hold.filter(|_| had_no_effect), ..answer })
    }

    /// Puts the headers on an answer that every one has.
    fn mark(&self, response: &mut HttpResponse, id: HeaderValue) {
        let headers = response.headers_mut();
        headers.insert(REQUEST_ID.clone(), id);
        headers.insert(header::SERVER, HeaderValue::from_static(SERVER));
    }

    async fn get(&self, head: &Parts) -> HttpResponse {
        match head.uri.path() {
            "/" | "/healthcheck" => {
                checked(text(StatusCode::OK, self.healthy.clone()), crc32fast::hash(&self.healthy))
            }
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
            _ => unknown_operation(),
        }
    }

    pub(crate) async fn respond(
        &self,
        mut request: Request<impl RequestBody>,
        caller: Caller,
        standing: &Standing,
    ) -> HttpResponse {
        let origin = Origin::settle(&mut request, caller);
        if !origin.is_encrypted {
            self.meters.note_unencrypted();
        }
        let id = self.ids.next();
        let from_browser = request.headers().contains_key(header::ORIGIN);
        let (head, body) = request.into_parts();
        let is_api_call = head.method == Method::POST || sts::is_request(&head);
        let mut response = match head.method {
            _ if is_api_call => self.operation(&head, body, origin, standing, &id).await,
            Method::GET | Method::HEAD => Box::pin(self.get(&head)).await,
            Method::OPTIONS
                if head.uri.path().starts_with("/health")
                    && is_health_check(&head.method, &head.headers) =>
            {
                Box::pin(self.get(&head)).await
            }
            Method::OPTIONS => preflight(&head.headers),
            _ => unknown_operation(),
        };
        self.mark(&mut response, id);
        if from_browser {
            cross_origin(response.headers_mut());
        }
        response
    }
}

impl Answer for DynamoEdge {
    fn answer(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        standing: &Standing,
    ) -> impl Future<Output = HttpResponse> + Send {
        self.respond(request, caller, standing)
    }

    fn panicked(&self) -> HttpResponse {
        let mut response = api_error(&ApiError::InternalServerError, JSON_1_0);
        self.mark(&mut response, self.ids.next());
        response
    }

    fn needs_tls(&self, text: &'static str) -> HttpResponse {
        let mut response = needs_tls(text);
        self.mark(&mut response, self.ids.next());
        response
    }
}

/// Refuses a [delayed write](crate::write_expiry). A router that still waits for it sends it again.
fn expired() -> HttpResponse {
    metrics::counter!("meridian_expired_writes_total").increment(1);
    let message = "The request expired before it reached the node. Send it again.";
    let mut response = api_error(&ApiError::ServiceUnavailable(message.to_owned()), JSON_1_0);
    response.headers_mut().insert(EXPIRED.clone(), HeaderValue::from_static("true"));
    response
}

/// Why a request was not handed on.
enum Unheard {
    Body(BodyError),
    Expired,
    /// With whether its body was read, to be forgotten.
    Signature(Refused, bool),
}

/// The call as the audit log has it, as far as its head tells.
fn noted(log: &AuditLog, id: &HeaderValue, target: &str, origin: Origin) -> Call {
    let id = id.to_str().unwrap_or_default();
    let mut entry = Entry::new(Source::Api, id, origin.address, origin.is_encrypted);
    entry.operation = Operation::from_target(target).map(|operation| operation.name().to_owned());
    Call::begin(log, entry)
}

/// Notes who has signed a call that is now carried out. What it is about is for the result.
fn begun<'c>(call: &'c mut Call, signed: Option<&Signed>) -> &'c mut BTreeSet<String> {
    let Call { entry, is_noted, .. } = call;
    let operation = entry.operation.as_deref().and_then(Operation::from_name);
    *is_noted = operation.is_some_and(|operation| !operation.is_about_items());
    entry.user = signed.map(|signed| signed.key.identity.user.arn().to_owned());
    entry.access_key_id = signed.map(|signed| signed.access_key.clone());
    &mut entry.resources
}

/// The value of `X-Amz-Target`; empty if there is none.
pub(crate) fn target(head: &Parts) -> &str {
    head.headers.get(&TARGET).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

impl HttpAnswer {
    /// The answer to an error of the API.
    pub(crate) fn of(error: &ApiError) -> HttpAnswer {
        let body = Bytes::from(error.body());
        HttpAnswer {
            status: status_of(error),
            body,
            error: Some(error.row().name),
            resend_to: None,
            hold: None,
        }
    }
}

/// An answer that SDKs show as an error with its text.
pub(crate) fn needs_tls(text: &str) -> HttpResponse {
    api_error(&ApiError::AccessDenied(text.to_owned()), JSON_1_0)
}

/// The answer to an error of the API.
pub(crate) fn api_error(error: &ApiError, kind: &'static str) -> HttpResponse {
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

/// An answer with a checksum.
pub(crate) fn dynamo(status: StatusCode, kind: &'static str, body: Bytes) -> HttpResponse {
    let checksum = crc32fast::hash(&body);
    checked(answer(status, kind, body), checksum)
}

/// Puts the checksum of its body on an answer.
fn checked(mut response: HttpResponse, checksum: u32) -> HttpResponse {
    set_checksum(response.headers_mut(), checksum);
    response
}

pub(crate) fn set_checksum(headers: &mut HeaderMap, checksum: u32) {
    headers.insert(CRC32.clone(), HeaderValue::from(checksum));
}

fn refused(error: BodyError, kind: &'static str) -> HttpResponse {
    let response = match error {
        BodyError::TooLarge => dynamo(StatusCode::PAYLOAD_TOO_LARGE, kind, Bytes::new()),
        BodyError::Broken => api_error(&ApiError::Serialization(None), kind),
        BodyError::NoMemory => {
            api_error(&ApiError::Throttling(NO_MEMORY.to_owned(), Vec::new()), kind)
        }
        BodyError::Slow => {
            dynamo(StatusCode::REQUEST_TIMEOUT, kind, Bytes::from_static(SLOW.as_bytes()))
        }
    };
    // What is left of the body would be taken for the next request.
    closing(response)
}

const NO_MEMORY: &str =
    "Too many requests are in progress, and there is no memory for this one. Retry later.";
const SLOW: &str = r#"{"__type":"com.amazon.coral.service#RequestTimeoutException","message":"The body of the request did not arrive in time"}"#;

/// DynamoDB's answer to what is no request of its API.
fn unknown_operation() -> HttpResponse {
    const BODY: &str = "<UnknownOperationException/>\n";
    checked(
        answer(StatusCode::NOT_FOUND, "application/xml", BODY),
        crc32fast::hash(BODY.as_bytes()),
    )
}

fn preflight(asked: &HeaderMap) -> HttpResponse {
    let mut response = text(StatusCode::OK, "");
    let headers = response.headers_mut();
    cross_origin(headers);
    if let Some(names) = asked.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, GET"));
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("172800"));
    response
}

fn cross_origin(headers: &mut HeaderMap) {
    const SHOWN: &str = "x-amzn-RequestId,x-amzn-ErrorType,x-amz-crc32,Date";
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(SHOWN));
}
