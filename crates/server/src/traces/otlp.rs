//! Encodes spans as an OTLP `ExportTraceServiceRequest`, with the field numbers of version 1 of that protocol.
//!
//! Tested by `tests/operations/node/test_diagnosis.py`, which decodes them with the official definitions.

use meridian_api::trace::{Attribute, Span};
use prost::encoding::{bytes, double, fixed64, uint64};
use std::time::{SystemTime, UNIX_EPOCH};

const KIND_SERVER: u64 = 2;
const STATUS_ERROR: u64 = 2;

/// The field numbers of the protocol's messages, each prefixed with the name of its message.
mod field {
    pub const REQUEST_RESOURCE_SPANS: u32 = 1;
    pub const RESOURCE_SPANS_RESOURCE: u32 = 1;
    pub const RESOURCE_SPANS_SCOPE_SPANS: u32 = 2;
    pub const RESOURCE_ATTRIBUTES: u32 = 1;
    pub const SCOPE_SPANS_SCOPE: u32 = 1;
    pub const SCOPE_SPANS_SPANS: u32 = 2;
    pub const SCOPE_NAME: u32 = 1;
    pub const SCOPE_VERSION: u32 = 2;
    pub const SPAN_TRACE_ID: u32 = 1;
    pub const SPAN_ID: u32 = 2;
    pub const SPAN_PARENT_ID: u32 = 4;
    pub const SPAN_NAME: u32 = 5;
    pub const SPAN_KIND: u32 = 6;
    pub const SPAN_START_TIME: u32 = 7;
    pub const SPAN_END_TIME: u32 = 8;
    pub const SPAN_ATTRIBUTES: u32 = 9;
    pub const SPAN_STATUS: u32 = 15;
    pub const STATUS_CODE: u32 = 3;
    pub const ATTRIBUTE_KEY: u32 = 1;
    pub const ATTRIBUTE_VALUE: u32 = 2;
    pub const VALUE_STRING: u32 = 1;
    pub const VALUE_INTEGER: u32 = 3;
    pub const VALUE_DOUBLE: u32 = 4;
}

#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    /// A string, bytes or a nested message.
    fn bytes(mut self, field: u32, value: impl Into<Vec<u8>>) -> Self {
        bytes::encode(field, &value.into(), &mut self.0);
        self
    }

    fn integer(mut self, field: u32, value: u64) -> Self {
        uint64::encode(field, &value, &mut self.0);
        self
    }

    fn time(mut self, field: u32, time: SystemTime) -> Self {
        let nanoseconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        fixed64::encode(field, &u64::try_from(nanoseconds).unwrap_or(u64::MAX), &mut self.0);
        self
    }

    fn attributes(self, field: u32, attributes: &[(&str, Attribute)]) -> Self {
        attributes.iter().fold(self, |message, (key, attribute)| {
            let mut value = Message::default();
            match attribute {
                Attribute::Text(text) => value = value.bytes(field::VALUE_STRING, text.as_str()),
                Attribute::Integer(number) => value = value.integer(field::VALUE_INTEGER, *number),
                Attribute::Milliseconds(time) => {
                    double::encode(field::VALUE_DOUBLE, &(time.as_secs_f64() * 1e3), &mut value.0)
                }
            }
            message.bytes(
                field,
                Message::default()
                    .bytes(field::ATTRIBUTE_KEY, *key)
                    .bytes(field::ATTRIBUTE_VALUE, value.0)
                    .0,
            )
        })
    }
}

fn encode_span(span: &Span) -> Vec<u8> {
    let status = Message::default()
        .integer(field::STATUS_CODE, if span.is_error { STATUS_ERROR } else { 0 });
    let message = Message::default()
        .bytes(field::SPAN_TRACE_ID, span.context.trace_id)
        .bytes(field::SPAN_ID, span.context.span_id)
        .bytes(field::SPAN_PARENT_ID, span.parent_id.map(Vec::from).unwrap_or_default())
        .bytes(field::SPAN_NAME, span.name.as_str())
        .integer(field::SPAN_KIND, KIND_SERVER)
        .time(field::SPAN_START_TIME, span.began)
        .time(field::SPAN_END_TIME, span.began + span.took)
        .attributes(field::SPAN_ATTRIBUTES, &span.attributes)
        .bytes(field::SPAN_STATUS, status.0);
    message.0
}

pub fn encode(resource: &[(&str, Attribute)], spans: &[Span]) -> Vec<u8> {
    let scope = Message::default()
        .bytes(field::SCOPE_NAME, "meridian")
        .bytes(field::SCOPE_VERSION, env!("CARGO_PKG_VERSION"));
    let scope_spans = Message::default().bytes(field::SCOPE_SPANS_SCOPE, scope.0);
    let scope_spans = spans.iter().fold(scope_spans, |message, span| {
        message.bytes(field::SCOPE_SPANS_SPANS, encode_span(span))
    });
    let resource = Message::default().attributes(field::RESOURCE_ATTRIBUTES, resource);
    let resource_spans = Message::default()
        .bytes(field::RESOURCE_SPANS_RESOURCE, resource.0)
        .bytes(field::RESOURCE_SPANS_SCOPE_SPANS, scope_spans.0);
    Message::default().bytes(field::REQUEST_RESOURCE_SPANS, resource_spans.0).0
}
