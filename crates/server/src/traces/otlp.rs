//! Encodes spans as an OTLP `ExportTraceServiceRequest`, with the field numbers of version 1 of that protocol.
//!
//! Tested by `tests/operations/node/test_diagnosis.py`, which decodes them with the official definitions.

use meridian_api::trace::{Attribute, Span};
use prost::encoding::{bytes, double, fixed64, uint64};
use std::time::{SystemTime, UNIX_EPOCH};

const KIND_SERVER: u64 = 2;
const STATUS_ERROR: u64 = 2;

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
                Attribute::Text(text) => value = value.bytes(1, text.as_str()),
                Attribute::Integer(number) => value = value.integer(3, *number),
                Attribute::Milliseconds(time) => {
                    double::encode(4, &(time.as_secs_f64() * 1e3), &mut value.0)
                }
            }
            message.bytes(field, Message::default().bytes(1, *key).bytes(2, value.0).0)
        })
    }
}

fn encode_span(span: &Span) -> Vec<u8> {
    let status = Message::default().integer(3, if span.is_error { STATUS_ERROR } else { 0 });
    let message = Message::default()
        .bytes(1, span.context.trace_id)
        .bytes(2, span.context.span_id)
        .bytes(4, span.parent_id.map(Vec::from).unwrap_or_default())
        .bytes(5, span.name.as_str())
        .integer(6, KIND_SERVER)
        .time(7, span.began)
        .time(8, span.began + span.took)
        .attributes(9, &span.attributes)
        .bytes(15, status.0);
    message.0
}

pub fn encode(resource: &[(&str, Attribute)], spans: &[Span]) -> Vec<u8> {
    let scope = Message::default().bytes(1, "meridian").bytes(2, env!("CARGO_PKG_VERSION"));
    let scope_spans = Message::default().bytes(1, scope.0);
    let scope_spans =
        spans.iter().fold(scope_spans, |message, span| message.bytes(2, encode_span(span)));
    let resource = Message::default().attributes(1, resource);
    Message::default().bytes(1, Message::default().bytes(1, resource.0).bytes(2, scope_spans.0).0).0
}
