//! The spans of sampled requests, and the W3C trace context that links them across processes.
//!
//! # Invariants
//!
//! - Finishing a span never waits. If the exporter is behind, the span is dropped.
//! - A span contains no item, key or expression.
//!
//! Tested below, and by `tests/operations/node/test_diagnosis.py`.

use std::fmt;
use std::str::FromStr;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};
use tokio::sync::mpsc;

static EXPORTER: OnceLock<mpsc::Sender<Span>> = OnceLock::new();

/// A span and its trace. The text form is that of the header `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    pub is_sampled: bool,
}

impl TraceContext {
    /// Another span of the same trace.
    pub fn child(self, random: u64) -> TraceContext {
        TraceContext { span_id: random.max(1).to_be_bytes(), ..self }
    }

    pub fn trace_id_hex(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.trace_id))
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let trace = u128::from_be_bytes(self.trace_id);
        let span = u64::from_be_bytes(self.span_id);
        write!(f, "00-{trace:032x}-{span:016x}-{:02x}", u8::from(self.is_sampled))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidTraceContext;

impl FromStr for TraceContext {
    type Err = InvalidTraceContext;

    fn from_str(text: &str) -> Result<Self, InvalidTraceContext> {
        let mut fields = text.split('-');
        let mut next = |digits: usize| {
            let is_hex = |it: &&str| {
                it.len() == digits && it.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
            };
            fields
                .next()
                .filter(is_hex)
                .and_then(|it| u128::from_str_radix(it, 16).ok())
                .ok_or(InvalidTraceContext)
        };
        let version = next(2)?;
        let trace = next(32)?;
        let span = next(16)?;
        let flags = next(2)?;
        // Later versions may append fields.
        if version == 0xff || trace == 0 || span == 0 || version == 0 && fields.next().is_some() {
            return Err(InvalidTraceContext);
        }
        let span = u64::try_from(span).map_err(|_| InvalidTraceContext)?;
        Ok(TraceContext {
            trace_id: trace.to_be_bytes(),
            span_id: span.to_be_bytes(),
            is_sampled: flags & 1 == 1,
        })
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum Attribute {
    Text(String),
    Integer(u64),
    Milliseconds(Duration),
}

/// The work of one process on a request.
#[derive(Debug, Clone, PartialEq)]
pub struct Span {
    pub context: TraceContext,
    pub parent_id: Option<[u8; 8]>,
    pub name: String,
    pub began: SystemTime,
    pub took: Duration,
    pub attributes: Vec<(&'static str, Attribute)>,
    pub is_error: bool,
}

impl Span {
    /// Creates a span that ends now and lasted for `took`.
    pub fn ending(
        context: TraceContext,
        parent_id: Option<[u8; 8]>,
        name: String,
        took: Duration,
    ) -> Span {
        let began = SystemTime::now() - took;
        Span { context, parent_id, name, began, took, attributes: Vec::new(), is_error: false }
    }

    pub fn with_text(mut self, key: &'static str, value: Option<impl ToString>) -> Span {
        self.attributes.extend(value.map(|it| (key, Attribute::Text(it.to_string()))));
        self
    }

    pub fn with_integer(mut self, key: &'static str, value: Option<u64>) -> Span {
        self.attributes.extend(value.map(|it| (key, Attribute::Integer(it))));
        self
    }

    pub fn export(self) {
        if EXPORTER.get().is_some_and(|exporter| exporter.try_send(self).is_err()) {
            metrics::counter!("meridian_trace_spans_total", "outcome" => "dropped").increment(1);
        }
    }
}

/// Sends the spans of this process to a queue from now on. Only the first call has an effect.
pub fn set_exporter(queue: mpsc::Sender<Span>) {
    EXPORTER.get_or_init(|| queue);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_traceparent_is_continued() {
        let text = "00-0123456789abcdef0123456789abcdef-00000000000000ff-01";
        let context: TraceContext = text.parse().unwrap();
        assert_eq!((context.to_string().as_str(), context.is_sampled), (text, true));
        assert_eq!(format!("cc{}-more", &text[2..]).parse(), Ok(context));
        assert_eq!(
            text.replace("ff-01", "ff-02").parse(),
            Ok(TraceContext { is_sampled: false, ..context })
        );
        for invalid in [
            format!("{text}-more"),
            format!("ff{}", &text[2..]),
            text.replace("ff-", "00-"),
            text.replace("0123456789abcdef", "0000000000000000"),
            text.replace("-01", "-+1"),
            text.to_uppercase(),
            text[..54].to_owned(),
            String::new(),
        ] {
            assert_eq!(invalid.parse::<TraceContext>(), Err(InvalidTraceContext), "{invalid}");
        }
    }
}
