//! Samples requests for tracing, and exports their spans over OTLP/HTTP.
//!
//! # Invariants
//!
//! - A receiver that is slow or down delays no request. Its spans are dropped and counted.
//! - A client's `traceparent` is never changed, because its signature may cover it.
//!
//! Tested below, and by `tests/operations/node/test_diagnosis.py`.

mod otlp;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName};
use http::{Request, Uri};
use http_body_util::Full;
use meridian_api::trace::{self, Attribute, Span, TraceContext};
use meridian_client::http::Endpoint;
use meridian_config::TraceConfig;
use std::time::Duration;
use tokio::sync::mpsc;

static TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// The router's span, which takes the place of the client's as the parent of the node's.
static ROUTER_PARENT: HeaderName = HeaderName::from_static("x-meridian-traceparent");

const QUEUED_SPANS_MAX: usize = 8192;
const BATCH_SPANS_MAX: usize = 512;
/// How long spans are collected for a batch that is not full.
const BATCH_DELAY: Duration = Duration::from_millis(500);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_PATH: &str = "/v1/traces";

/// The span of this process for one request.
#[derive(Debug, Clone, Copy)]
pub struct RequestSpan {
    pub context: TraceContext,
    parent_id: Option<[u8; 8]>,
}

impl RequestSpan {
    /// Makes this span the parent of the node's span. An unsampled span keeps the node from sampling the request
    /// itself.
    pub fn propagate(&self, headers: &mut HeaderMap) {
        let value =
            self.context.to_string().try_into().expect("hexadecimal digits are valid in a header");
        headers.insert(ROUTER_PARENT.clone(), value);
    }

    /// Ends the span, and adds the attributes that OpenTelemetry defines for the AWS APIs.
    pub fn end(&self, target: &str, request_id: Option<&str>, status: u16, took: Duration) -> Span {
        let operation =
            meridian_wire::Operation::from_target(target).map_or("unknown", |it| it.name());
        let span =
            Span::ending(self.context, self.parent_id, format!("DynamoDB.{operation}"), took)
                .with_text("rpc.method", Some(operation))
                .with_text("aws.request_id", request_id)
                .with_integer("http.response.status_code", Some(status.into()));
        Span { is_error: status >= 500, ..span }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Sampler {
    one_in: u64,
}

impl Sampler {
    /// Starts the exporter of this process. `resource` describes the process. Requires a tokio runtime.
    pub fn start(config: &TraceConfig, resource: Vec<(&'static str, Attribute)>) -> Sampler {
        let (queue, spans) = mpsc::channel(QUEUED_SPANS_MAX);
        trace::set_exporter(queue);
        tokio::spawn(export(config.endpoint.clone(), resource, spans));
        Sampler { one_in: config.sample_one_in }
    }

    pub fn span_of(self, headers: &HeaderMap) -> RequestSpan {
        let parse = |name| headers.get(name)?.to_str().ok()?.parse::<TraceContext>().ok();
        let parent = parse(&ROUTER_PARENT).or_else(|| parse(&TRACEPARENT));
        let root = || TraceContext {
            trace_id: rand::random::<u128>().max(1).to_be_bytes(),
            span_id: [0; 8],
            is_sampled: self.one_in > 0 && rand::random::<u64>().is_multiple_of(self.one_in),
        };
        RequestSpan {
            context: parent.unwrap_or_else(root).child(rand::random()),
            parent_id: parent.map(|it| it.span_id),
        }
    }
}

async fn export(
    to: Uri,
    resource: Vec<(&'static str, Attribute)>,
    mut queue: mpsc::Receiver<Span>,
) {
    let address = format!("{}:{}", to.host().unwrap_or_default(), to.port_u16().unwrap_or(80));
    let path =
        to.path_and_query().map(|it| it.as_str()).filter(|it| *it != "/").unwrap_or(DEFAULT_PATH);
    let endpoint = Endpoint::new(address.clone());
    let mut is_failing = false;
    loop {
        let mut spans = Vec::new();
        if queue.recv_many(&mut spans, BATCH_SPANS_MAX).await == 0 {
            return;
        }
        let request = Request::post(path)
            .header(header::HOST, &address)
            .header(header::CONTENT_TYPE, "application/x-protobuf")
            .body(Full::new(Bytes::from(otlp::encode(&resource, &spans))))
            .expect("the parts of a valid URL make a valid request");
        let error = match endpoint.call(request, EXPORT_TIMEOUT).await {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(response.status().to_string()),
            Err(error) => Some(error.to_string()),
        };
        let outcome = if error.is_none() { "exported" } else { "failed" };
        metrics::counter!("meridian_trace_spans_total", "outcome" => outcome)
            .increment(spans.len() as u64);
        if !std::mem::replace(&mut is_failing, error.is_some()) && error.is_some() {
            tracing::warn!(
                error,
                receiver = address,
                "traces cannot be exported and are dropped; check `trace_endpoint`"
            );
        }
        if spans.len() < BATCH_SPANS_MAX {
            tokio::time::sleep(BATCH_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_caller_decides_and_the_router_decides_for_the_node() {
        let all = Sampler { one_in: 1 };
        let none = Sampler { one_in: 0 };
        let mut headers = HeaderMap::new();
        assert!(all.span_of(&headers).context.is_sampled);
        none.span_of(&headers).propagate(&mut headers);
        assert!(!all.span_of(&headers).context.is_sampled);

        let given = "00-0123456789abcdef0123456789abcdef-00000000000000ff-01";
        let mut headers = HeaderMap::from_iter([(TRACEPARENT.clone(), given.parse().unwrap())]);
        let router = none.span_of(&headers);
        router.propagate(&mut headers);
        let node = none.span_of(&headers);
        assert_eq!(
            (router.parent_id, node.parent_id),
            (Some(255u64.to_be_bytes()), Some(router.context.span_id))
        );
        assert!(node.context.is_sampled && given.contains(&node.context.trace_id_hex()));
        assert_eq!(headers[&TRACEPARENT], given);
    }
}
