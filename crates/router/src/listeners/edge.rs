//! Handles client requests at the global and the regional listener.

pub(crate) mod simulated;

use crate::Shared;
use crate::nodes::admission::TableKey;
use crate::requests::forward::{ForwardError, Forwarded, forward};
use crate::requests::regional::{self, RegionMismatchMonitor};
use crate::requests::streams;
use crate::tables::TableUnavailable;
use crate::traffic::{self, Tally};
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use meridian_api::memory::{RequestMemory, SMALL_BYTES_MAX};
use meridian_api::overloaded_error;
use meridian_api::trace::Attribute;
use meridian_base::limits;
use meridian_client::http::ReserveBody;
use meridian_routing::admission::RefusalPace;
use meridian_routing::forwarding::Route;
use meridian_server::http::{
    JSON_1_0, LEADER, Protocol, REGION, RETRY_AFTER, TARGET, target, tls_required_response,
};
use meridian_server::listener::{
    Caller, ConnectionAuth, HttpHandler, HttpResponse, with_connection_close,
};
use meridian_server::load_shedding;
use meridian_server::origin::Origin;
use meridian_server::responses::{
    REQUEST_ID, RequestBody, RequestIds, is_health_check, read_body, text,
};
use meridian_server::traces::Sampler;
use meridian_wire::arn::table_name;
use meridian_wire::{ApiError, Operation};
use metrics::{Counter, Histogram, counter, histogram};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Timeout for reading a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The requests that a core throttles in a second without delay.
const REFUSALS_PER_CORE: u64 = 8_000;

const UNAVAILABLE: &str = "The service is currently unavailable or busy.";
const DYNAMODB: Protocol = Protocol::DynamoDb(JSON_1_0);

/// Headers that are hop-by-hop (RFC 9110, section 7.6.1) or are regenerated.
static HOP_BY_HOP: [HeaderName; 6] = [
    header::CONNECTION,
    header::TRANSFER_ENCODING,
    header::CONTENT_LENGTH,
    header::UPGRADE,
    header::TE,
    header::EXPECT,
];

/// One of the two client listeners.
pub(crate) struct ClientListener {
    pub(crate) edge: Arc<RouterEdge>,
    /// Whether the listener routes by the signed region instead of failing over.
    pub(crate) is_regional: bool,
}

/// The state that the client listeners share.
pub(crate) struct RouterEdge {
    shared: Arc<Shared>,
    /// The name of each region, or `None` if the name is not a valid header value.
    regions: Vec<Option<HeaderValue>>,
    ids: RequestIds,
    memory: RequestMemory,
    reserve_body: ReserveBody,
    refusals: Mutex<RefusalPace>,
    ok: Counter,
    throttled: Counter,
    client_left: Counter,
    unsent: Counter,
    unknown: Counter,
    table_unavailable: Counter,
    region_refused: Counter,
    server_errors: Counter,
    mismatches: RegionMismatchMonitor,
    seconds: Histogram,
    sampler: Option<Sampler>,
}

impl RouterEdge {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let count = |outcome: &'static str| counter!("meridian_router_requests_total", "outcome" => outcome);
        let resource = vec![("service.name", Attribute::Text("meridian-router".to_owned()))];
        // A simulation must not depend on its machine.
        let cores = match shared.simulation {
            Some(_) => 1,
            None => std::thread::available_parallelism().map_or(1, usize::from),
        };
        let memory = RequestMemory::new(load_shedding::default_limit());
        RouterEdge {
            sampler: shared.config.traces.as_ref().map(|config| Sampler::start(config, resource)),
            regions: shared.config.regions.iter().map(|r| r.name.parse().ok()).collect(),
            shared,
            ids: RequestIds::default(),
            reserve_body: reserve_body_in(memory.clone()),
            memory,
            refusals: Mutex::new(RefusalPace::new(REFUSALS_PER_CORE * cores as u64)),
            ok: count("answered"),
            throttled: count("throttled"),
            client_left: count("client_left"),
            unsent: count("not_sent"),
            unknown: count("unknown"),
            table_unavailable: count("table_unavailable"),
            region_refused: count("region_refused"),
            server_errors: counter!("meridian_router_server_errors_total"),
            mismatches: RegionMismatchMonitor::new(),
            seconds: histogram!("meridian_router_request_seconds"),
        }
    }

    /// Calls [`RouterEdge::handle`] within a trace span.
    async fn trace(
        &self,
        sampler: Sampler,
        mut request: Request<Incoming>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
        is_regional: bool,
    ) -> HttpResponse {
        let span = sampler.span_of(request.headers());
        let began = Instant::now();
        span.propagate(request.headers_mut());
        let target = request.headers().get(&TARGET).filter(|_| span.context.is_sampled).cloned();
        let response = self.handle(request, caller, connection_auth, is_regional).await;
        if let Some(target) = target {
            let text = |name: &HeaderName| response.headers().get(name)?.to_str().ok();
            let target = target.to_str().unwrap_or_default();
            let status = response.status().as_u16();
            let span = span.end(target, text(&REQUEST_ID), status, began.elapsed());
            span.with_text("meridian.region", text(&REGION)).export();
        }
        response
    }

    async fn handle(
        &self,
        request: Request<impl RequestBody>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
        is_regional: bool,
    ) -> HttpResponse {
        let begin = Instant::now();
        let (mut head, body) = request.into_parts();
        let protocol = Protocol::of(&head).filter(|it| *it == Protocol::Sts).unwrap_or(DYNAMODB);
        let is_authenticated = connection_auth.is_authenticated();
        let unauthenticated_from = (!is_authenticated).then(|| Origin::from(caller).address);
        let mut reservation = self.memory.begin(unauthenticated_from);
        let take = |bytes| reservation.grow(bytes);
        let body = match read_body(body, limits::BODY_BYTES_MAX, BODY_TIMEOUT, take).await {
            Ok(body) => Bytes::from_owner(reservation.attach_to(body)),
            Err(error) => {
                return self.respond_with_request_id(|id| protocol.body_error_response(error, id));
            }
        };
        // Only a node can authenticate the client, so the connection must not be evicted until a node has responded.
        let is_operation = head.method == Method::POST;
        let _suspension = is_operation.then(|| connection_auth.suspend_eviction());
        remove_hop_by_hop(&mut head.headers);
        if self.shared.config.tls.for_nodes().is_some() {
            Origin::from(caller).announce(&mut head.headers);
        }
        let shared = &*self.shared;
        shared.await_first_decision().await;
        let route =
            if is_regional { regional::route(shared, &head, protocol) } else { Ok(Route::Current) };
        let route = route.map(|route| streams::route(shared, &head, &body).unwrap_or(route));
        let response = match &route {
            Ok(route) => {
                let address = Origin::from(caller).address;
                let mut tally = Tally::begin(shared, *route, protocol, &head, &body, address);
                // Anyone could otherwise take more turns by inventing the names of tables.
                if is_authenticated {
                    tally.journey.queue = table_key(&head, &body).unwrap_or_default();
                }
                let result = forward(
                    shared,
                    *route,
                    protocol,
                    &mut head,
                    &body,
                    &mut tally.journey,
                    &self.reserve_body,
                )
                .await;
                tally.end(&result);
                result
            }
            Err(error) => Err(ForwardError::Region(error.clone())),
        };
        // The request's memory is released before that of the response is charged.
        drop(body);
        self.seconds.record(begin.elapsed().as_secs_f64());
        match response {
            Ok(Forwarded { region, response }) => {
                self.ok.increment(1);
                if !is_regional && matches!(route, Ok(Route::Current)) {
                    self.mismatches.check(shared, &head, region, shared.uptime());
                }
                if !is_authenticated && is_operation && traffic::is_authenticated(&response) {
                    connection_auth.mark_authenticated();
                }
                // After a throttle, a new connection would only add a handshake to the overload.
                let may_be_unauthorized = !connection_auth.is_authenticated()
                    && !response.status().is_success()
                    && !response.headers().contains_key(&RETRY_AFTER);
                let mut response = client_response(
                    response.map(|body| Bytes::from_owner(self.memory.charge_response(body))),
                );
                if let Some(Some(name)) = self.regions.get(region) {
                    response.headers_mut().insert(REGION.clone(), name.clone());
                }
                if may_be_unauthorized { with_connection_close(response) } else { response }
            }
            Err(ForwardError::Throttled) => {
                self.throttled.increment(1);
                Box::pin(self.pace_refusal()).await;
                self.error_response(protocol, &overloaded_error())
            }
            Err(ForwardError::ClientLeft) => {
                self.client_left.increment(1);
                self.error_response(protocol, &overloaded_error())
            }
            Err(ForwardError::NotSent) => {
                self.unsent.increment(1);
                let error = match route {
                    Ok(Route::Pinned(region)) => regional::unreachable(shared, region),
                    Ok(Route::Owner(region)) => regional::owner_unreachable_error(shared, region),
                    _ => ApiError::ServiceUnavailable(UNAVAILABLE.to_owned()),
                };
                self.error_response(protocol, &error)
            }
            Err(ForwardError::Table(TableUnavailable(text))) => {
                self.table_unavailable.increment(1);
                let response = self.error_response(protocol, &ApiError::ServiceUnavailable(text));
                if is_authenticated { response } else { with_connection_close(response) }
            }
            Err(ForwardError::Region(error)) => {
                self.region_refused.increment(1);
                let response = self.error_response(protocol, &error);
                if is_authenticated { response } else { with_connection_close(response) }
            }
            Err(ForwardError::Unknown) => {
                self.unknown.increment(1);
                self.error_response(protocol, &ApiError::InternalServerError)
            }
        }
    }

    async fn pace_refusal(&self) {
        let now = self.shared.uptime();
        let delay = self.refusals.lock().unwrap_or_else(PoisonError::into_inner).delay(now);
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }

    fn error_response(&self, protocol: Protocol, error: &ApiError) -> HttpResponse {
        self.respond_with_request_id(|id| protocol.response(protocol.failure(error, id)))
    }

    /// Creates a response of the router itself, with a new request id.
    fn respond_with_request_id(
        &self,
        respond: impl FnOnce(&HeaderValue) -> HttpResponse,
    ) -> HttpResponse {
        let id = self.ids.next();
        let mut response = respond(&id);
        response.headers_mut().insert(REQUEST_ID.clone(), id);
        response
    }
}

/// Reserves memory for the response to a read while it arrives. A small response is never refused.
fn reserve_body_in(memory: RequestMemory) -> ReserveBody {
    Arc::new(move |bytes: usize| -> Option<Box<dyn Send>> {
        if bytes <= SMALL_BYTES_MAX {
            return Some(Box::new(()));
        }
        let reservation = memory.reserve_result(bytes).ok()?;
        Some(Box::new(reservation))
    })
}

fn table_key(head: &Parts, body: &[u8]) -> Option<TableKey> {
    let table = traffic::first_table(Operation::from_target(target(head))?, body)?;
    Some(TableKey::of(table_name(&table)))
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let listed: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in listed.iter().chain(&HOP_BY_HOP) {
        headers.remove(name);
    }
}

fn client_response(response: Response<Bytes>) -> HttpResponse {
    let (mut head, body) = response.into_parts();
    remove_hop_by_hop(&mut head.headers);
    head.headers.remove(&LEADER);
    let mut response = HttpResponse::new(Full::new(body));
    *response.status_mut() = head.status;
    *response.headers_mut() = head.headers;
    response
}

impl HttpHandler for ClientListener {
    fn has_memory(&self) -> bool {
        !self.edge.memory.is_exhausted()
    }

    async fn answer(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
    ) -> HttpResponse {
        let is_check = is_health_check(request.method(), request.headers());
        match request.uri().path() {
            "/health/live" if is_check => text(StatusCode::OK, "live"),
            "/health/ready" if is_check => match self.edge.shared.readiness() {
                Ok(()) => text(StatusCode::OK, "ready"),
                Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, reason),
            },
            _ => {
                let edge = &self.edge;
                let is_regional = self.is_regional;
                let response = match edge.sampler {
                    Some(sampler) => {
                        Box::pin(edge.trace(sampler, request, caller, connection_auth, is_regional))
                            .await
                    }
                    None => edge.handle(request, caller, connection_auth, is_regional).await,
                };
                if response.status().is_server_error() {
                    self.edge.server_errors.increment(1);
                }
                response
            }
        }
    }

    fn panic_response(&self) -> HttpResponse {
        let mut response = self.edge.error_response(DYNAMODB, &ApiError::InternalServerError);
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        response
    }

    fn tls_required_response(&self, text: &'static str) -> HttpResponse {
        self.edge.respond_with_request_id(|_| tls_required_response(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn future_bytes<F>(
        _: impl Fn(&'static ClientListener, Request<Incoming>, Caller, &'static ConnectionAuth) -> F,
    ) -> usize {
        size_of::<F>()
    }

    /// The server copies this future for every request.
    #[test]
    fn the_future_of_a_request_is_small() {
        let bytes = future_bytes(ClientListener::answer);
        assert!(bytes < 6500, "{bytes} bytes; box the futures that few requests await");
    }
}
