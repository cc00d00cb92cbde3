//! A call as a client builds it.

use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::marker::PhantomData;

/// All characters except the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A request whose response has the type `R`.
pub struct Call<R> {
    pub request: RawCall,
    response: PhantomData<fn() -> R>,
}

impl<R> Call<R> {
    pub(super) fn new(request: RawCall) -> Self {
        Call { request, response: PhantomData }
    }

    /// Makes the node refuse a change to a region or a route unless this drill holds the lease.
    pub fn for_drill(mut self, drill: &str) -> Self {
        self.request.path += &format!("?drill={}", percent_encode(drill));
        self
    }

    /// Leaves the response as JSON, so that printing it keeps the fields of later releases.
    pub fn verbatim(self) -> Call<Value> {
        Call::new(self.request)
    }
}

/// A request as it is sent.
pub struct RawCall {
    pub method: Method,
    /// Includes the query.
    pub path: String,
    pub body: Option<Value>,
}

impl RawCall {
    pub(super) fn new(method: Method, template: &str, segments: &[(&str, &str)]) -> Self {
        let path = segments.iter().fold(template.to_owned(), |path, (name, value)| {
            path.replace(&format!("{{{name}}}"), &percent_encode(value))
        });
        RawCall { method, path, body: None }
    }

    /// Adds the parameters: as the query of a GET request, or as the body of any other.
    pub(super) fn with(mut self, parameters: Value) -> Self {
        if self.method != Method::GET {
            return RawCall { body: Some(parameters), ..self };
        }
        let present =
            parameters.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        for (index, (name, value)) in present.enumerate() {
            let value = value.as_str().map_or_else(|| value.to_string(), percent_encode);
            self.path += &format!("{}{name}={value}", if index == 0 { '?' } else { '&' });
        }
        self
    }
}

fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}
