//! Handles client requests at the global and the regional listener.

pub(super) mod simulated;

use super::forward::{NoAnswer, forward};
use super::regional::{self, Mismatches, Route};
use super::tables::TableUnavailable;
use super::{Shared, streams};
use crate::answers::{REQUEST_ID, RequestBody, RequestIds, is_health_check, read_body, text};
use crate::http::{JSON_1_0, LEADER, Protocol, TARGET, needs_tls};
use crate::listener::{Answer, Caller, HttpResponse, Standing, closing};
use crate::load_shedding::{self, RequestMemory};
use crate::origin::Origin;
use crate::traces::Sampler;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use meridian_api::trace::Attribute;
use meridian_base::limits;
use meridian_client::http::REGION_HEADER;
use meridian_wire::ApiError;
use metrics::{Counter, Histogram, counter, histogram};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Timeout for reading a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

const UNAVAILABLE: &str = "The service is currently unavailable or busy.";
const DYNAMODB: Protocol = Protocol::DynamoDb(JSON_1_0);

static REGION: HeaderName = HeaderName::from_static(REGION_HEADER);

/// Headers that are hop-by-hop (RFC 9110, section 7.6.1) or are regenerated.
static OF_ONE_CONNECTION: [HeaderName; 6] = [
    header::CONNECTION,
    header::TRANSFER_ENCODING,
    header::CONTENT_LENGTH,
    header::UPGRADE,
    header::TE,
    header::EXPECT,
];

/// One of the two client listeners.
pub(super) struct ClientListener {
    pub(super) edge: Arc<RouterEdge>,
    /// Whether it routes by the signed region instead of failing over.
    pub(super) is_regional: bool,
}

/// What the client listeners share.
pub(super) struct RouterEdge {
    shared: Arc<Shared>,
    /// The name of each region, unless a header cannot hold it.
    regions: Vec<Option<HeaderValue>>,
    ids: RequestIds,
    memory: RequestMemory,
    ok: Counter,
    unsent: Counter,
    unknown: Counter,
    table_unavailable: Counter,
    region_refused: Counter,
    server_errors: Counter,
    mismatches: Mismatches,
    seconds: Histogram,
    sampler: Option<Sampler>,
}

impl RouterEdge {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let count = |outcome: &'static str| counter!("meridian_router_requests_total", "outcome" => outcome);
        let resource = vec![("service.name", Attribute::Text("meridian-router".to_owned()))];
        RouterEdge {
            sampler: shared.config.traces.as_ref().map(|config| Sampler::start(config, resource)),
            regions: shared.config.regions.iter().map(|r| r.name.parse().ok()).collect(),
            shared,
            ids: RequestIds::new(),
            memory: RequestMemory::new(load_shedding::fitting()),
            ok: count("answered"),
            unsent: count("not_sent"),
            unknown: count("unknown"),
            table_unavailable: count("table_unavailable"),
            region_refused: count("region_refused"),
            server_errors: counter!("meridian_router_server_errors_total"),
            mismatches: Mismatches::new(),
            seconds: histogram!("meridian_router_request_seconds"),
        }
    }

    /// As [`RouterEdge::pass_on`], within a span.
    async fn trace(
        &self,
        sampler: Sampler,
        mut request: Request<Incoming>,
        (caller, standing): (Caller, &Standing),
        is_regional: bool,
    ) -> HttpResponse {
        let (span, began) = (sampler.span_of(request.headers()), Instant::now());
        span.pass_on(request.headers_mut());
        let target = request.headers().get(&TARGET).filter(|_| span.context.is_sampled).cloned();
        let response = self.pass_on(request, caller, standing, is_regional).await;
        if let Some(target) = target {
            let text = |name: &HeaderName| response.headers().get(name)?.to_str().ok();
            let (target, status) =
                (target.to_str().unwrap_or_default(), response.status().as_u16());
            let span = span.end(target, text(&REQUEST_ID), status, began.elapsed());
            span.with_text("meridian.region", text(&REGION)).export();
        }
        response
    }

    async fn pass_on(
        &self,
        request: Request<impl RequestBody>,
        caller: Caller,
        standing: &Standing,
        is_regional: bool,
    ) -> HttpResponse {
        let begin = Instant::now();
        let (mut head, body) = request.into_parts();
        let protocol = Protocol::of(&head).filter(|it| *it == Protocol::Sts).unwrap_or(DYNAMODB);
        let is_known = standing.is_known();
        let unauthenticated_from = (!is_known).then(|| Origin::from(caller).address);
        let mut share = self.memory.begin(unauthenticated_from);
        let take = |bytes| share.grow(bytes);
        let body = match read_body(body, limits::BODY_BYTES_MAX, BODY_TIMEOUT, take).await {
            Ok(body) => share.held_by(body),
            Err(error) => return self.with_id(|id| protocol.refused(error, id)),
        };
        // A node has to say whether it is; until then nobody may end its connection.
        standing.become_known();
        strip(&mut head.headers);
        if self.shared.config.tls.for_nodes().is_some() {
            Origin::from(caller).announce(&mut head.headers);
        }
        let shared = &*self.shared;
        shared.await_first_decision().await;
        let route =
            if is_regional { regional::route(shared, &head, protocol) } else { Ok(Route::Current) };
        let route = route.map(|route| streams::route(shared, &head, &body).unwrap_or(route));
        let answer = match &route {
            Ok(route) => forward(shared, *route, protocol, &mut head, body).await,
            Err(error) => Err(NoAnswer::Region(error.clone())),
        };
        self.seconds.record(begin.elapsed().as_secs_f64());
        match answer {
            Ok((region, answer)) => {
                self.ok.increment(1);
                if !is_regional && matches!(route, Ok(Route::Current)) {
                    self.mismatches.check(shared, &head, region, shared.since_begin());
                }
                let is_doubtful = !is_known && !answer.status().is_success();
                let mut answer = passed_back(answer.map(|body| self.memory.answer(body)));
                if let Some(Some(name)) = self.regions.get(region) {
                    answer.headers_mut().insert(REGION.clone(), name.clone());
                }
                if is_doubtful { closing(answer) } else { answer }
            }
            Err(NoAnswer::NotSent) => {
                self.unsent.increment(1);
                let error = match route {
                    Ok(Route::Pinned(region)) => regional::unreachable(shared, region),
                    Ok(Route::Owner(region)) => regional::owner_unreachable(shared, region),
                    _ => ApiError::ServiceUnavailable(UNAVAILABLE.to_owned()),
                };
                self.failed(protocol, &error)
            }
            Err(NoAnswer::Table(TableUnavailable(text))) => {
                self.table_unavailable.increment(1);
                let response = self.failed(protocol, &ApiError::ServiceUnavailable(text));
                if is_known { response } else { closing(response) }
            }
            Err(NoAnswer::Region(error)) => {
                self.region_refused.increment(1);
                let response = self.failed(protocol, &error);
                if is_known { response } else { closing(response) }
            }
            Err(NoAnswer::Unknown) => {
                self.unknown.increment(1);
                self.failed(protocol, &ApiError::InternalServerError)
            }
        }
    }

    fn failed(&self, protocol: Protocol, error: &ApiError) -> HttpResponse {
        self.with_id(|id| protocol.response(protocol.failure(error, id)))
    }

    /// A response of the router itself, under a new request id.
    fn with_id(&self, respond: impl FnOnce(&HeaderValue) -> HttpResponse) -> HttpResponse {
        let id = self.ids.next();
        let mut response = respond(&id);
        response.headers_mut().insert(REQUEST_ID.clone(), id);
        response
    }
}

fn strip(headers: &mut HeaderMap) {
    let listed: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in listed.iter().chain(&OF_ONE_CONNECTION) {
        headers.remove(name);
    }
}

fn passed_back(answer: Response<Bytes>) -> HttpResponse {
    let (mut head, body) = answer.into_parts();
    strip(&mut head.headers);
    head.headers.remove(&LEADER);
    let mut response = HttpResponse::new(Full::new(body));
    *response.status_mut() = head.status;
    *response.headers_mut() = head.headers;
    response
}

impl Answer for ClientListener {
    async fn answer(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        standing: &Standing,
    ) -> HttpResponse {
        let read = is_health_check(request.method(), request.headers());
        match request.uri().path() {
            "/health/live" if read => text(StatusCode::OK, "live"),
            "/health/ready" if read => match self.edge.shared.readiness() {
                Ok(()) => text(StatusCode::OK, "ready"),
                Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, reason),
            },
            _ => {
                let (edge, is_regional) = (&self.edge, self.is_regional);
                let response = match edge.sampler {
                    Some(sampler) => {
                        Box::pin(edge.trace(sampler, request, (caller, standing), is_regional))
                            .await
                    }
                    None => edge.pass_on(request, caller, standing, is_regional).await,
                };
                if response.status().is_server_error() {
                    self.edge.server_errors.increment(1);
                }
                response
            }
        }
    }

    fn panicked(&self) -> HttpResponse {
        let mut response = self.edge.failed(DYNAMODB, &ApiError::InternalServerError);
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        response
    }

    fn needs_tls(&self, text: &'static str) -> HttpResponse {
        self.edge.with_id(|_| needs_tls(text))
    }
}
