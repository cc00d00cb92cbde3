//! The settings of the export of traces, which nodes and routers share.

use super::field::{Field, FieldDoc, Validator, doc};

const ONE_IN_DEFAULT: u64 = 1000;

pub(super) const ENDPOINT: FieldDoc = doc(
    "trace_endpoint",
    "an `http://` URL such as `http://127.0.0.1:4318/v1/traces`",
    "none",
    "Receiver of [OpenTelemetry traces](../operations/slow-requests.md#traces) over OTLP/HTTP. Without it, nothing is traced.",
);
pub(super) const ONE_IN: FieldDoc = doc(
    "trace_sample_one_in",
    "an integer from 0",
    "`1000`",
    "One in this many requests without a `traceparent` header is traced, or none for 0. For other requests, the caller decides.",
);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceConfig {
    pub endpoint: http::Uri,
    pub sample_one_in: u64,
}

impl TraceConfig {
    pub(super) fn read(
        validator: &mut Validator,
        endpoint: Field<String>,
        one_in: Field<u64>,
    ) -> Option<Self> {
        let sample_one_in = validator.or_default(ONE_IN.name, one_in, ONE_IN_DEFAULT);
        let text = validator.optional(ENDPOINT.name, endpoint)?;
        let is_plain = |uri: &http::Uri| uri.scheme_str() == Some("http") && !text.contains('@');
        let endpoint = text.parse().ok().filter(is_plain);
        if endpoint.is_none() {
            validator.reject(ENDPOINT.name, &format!("\"{text}\""));
        }
        Some(TraceConfig { endpoint: endpoint?, sample_one_in })
    }

    pub(super) fn to_lines(&self) -> [String; 2] {
        let endpoint = toml::Value::String(self.endpoint.to_string());
        [
            format!("{} = {endpoint}", ENDPOINT.name),
            format!("{} = {}", ONE_IN.name, self.sample_one_in),
        ]
    }
}
